"""COMMAND subcommands (Redis: commandCommand in server.c)."""

from ...execution.acl.categories import acl_categories
from ...execution.client import Client
from ...execution.command import Command, CommandTable, command, subcommands_of
from ...protocol.arguments.glob import matcher
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import array, bulk, bulk_array, collect, integer
from ..docs import container_help, docs_entry, info_entry, key_flags

FLAGS = "loading stale"
GROUP = "server"
CATEGORY = "connection"
UNORDERED_TIPS = ("nondeterministic_output_order",)


def _lookup(table: CommandTable, name: bytes) -> Command | None:
    """Find a command by its full name, such as `get` or `config|get`."""
    container, _, sub = name.lower().partition(b"|")
    found = table.get(container)
    if found is None or not sub:
        return found
    return found.subcommands.get(sub)


def _all_commands(client: Client) -> list[Command]:
    return [*client.context.table]


@command("command", arity=-1, flags=FLAGS, since="2.8.13", group=GROUP, categories=CATEGORY, tips=UNORDERED_TIPS)
def command_(client: Client, args: list[bytes]) -> bytes:
    """COMMAND -> array

    Returns the details of all commands.
    Complexity: O(N) where N is the number of commands
    """
    table, resp = client.context.table, client.resp
    if resp.version not in table.encoded:
        table.encoded[resp.version] = array([info_entry(resp, each) for each in table])
    return table.encoded[resp.version]


@command("command|count", arity=2, flags=FLAGS, since="2.8.13", group=GROUP, categories=CATEGORY)
def command_count(client: Client, args: list[bytes]) -> bytes:
    """COMMAND COUNT -> integer

    Returns the number of commands.
    Complexity: O(1)
    """
    return integer(len(_all_commands(client)))


@command("command|info", arity=-2, flags=FLAGS, since="2.8.13", group=GROUP, categories=CATEGORY, tips=UNORDERED_TIPS)
def command_info(client: Client, args: list[bytes]) -> bytes:
    """COMMAND INFO [command-name [command-name ...]] -> array

    Returns information about the given commands, or about all commands.
    Complexity: O(N) where N is the number of commands to look up
    """
    if len(args) == 2:
        return command_(client, args)
    found = [_lookup(client.context.table, name) for name in args[2:]]
    entries = {each: client.resp.null_array if each is None else info_entry(client.resp, each) for each in {*found}}
    return array(collect(entries[each] for each in found))


@command("command|docs", arity=-2, flags=FLAGS, since="7.0.0", group=GROUP, categories=CATEGORY, tips=UNORDERED_TIPS)
def command_docs(client: Client, args: list[bytes]) -> bytes:
    """COMMAND DOCS [command-name [command-name ...]] -> map

    Returns the documentation of the given commands, or of all commands.
    Complexity: O(N) where N is the number of commands to look up
    """
    table = client.context.table
    found = [_lookup(table, name) for name in args[2:]] if len(args) > 2 else _all_commands(client)
    entries = {each: (bulk(each.name.encode()), docs_entry(client.resp, each)) for each in {*found} if each is not None}
    return client.resp.map(collect(part for each in found if each is not None for part in entries[each]))


@command("command|list", arity=-2, flags=FLAGS, since="7.0.0", group=GROUP, categories=CATEGORY, tips=UNORDERED_TIPS)
def command_list(client: Client, args: list[bytes]) -> bytes:
    """COMMAND LIST [FILTERBY <MODULE module-name | ACLCAT category | PATTERN pattern>] -> array

    Returns the names of all commands and subcommands, or of those that pass the filter.
    Complexity: O(N) where N is the number of commands
    """
    if len(args) not in (2, 5) or (len(args) == 5 and args[2].lower() != b"filterby"):
        raise SyntaxError_
    kind, value = (args[3].lower(), args[4]) if len(args) == 5 else (b"", b"")
    if kind not in (b"", b"module", b"aclcat", b"pattern"):
        raise SyntaxError_
    is_match = matcher(value if kind == b"pattern" else b"*", nocase=True)
    names = []
    for parent in _all_commands(client):
        for each in (parent, *subcommands_of(parent)):
            name = each.name.encode()
            if (
                not kind
                or (kind == b"module" and each.module and each.module.lower().encode() == value.lower())
                or (kind == b"aclcat" and value.lower().decode("utf-8", "replace") in acl_categories(each))
                or (kind == b"pattern" and is_match(name))
            ):
                names.append(name)
    return bulk_array(names)


def _resolve(client: Client, args: list[bytes]) -> Command:
    """Find the command that GETKEYS asks about. Raise CommandError if it has no keys or its arguments are invalid."""
    try:
        found = client.context.table.resolve(args)
    except CommandError:
        raise CommandError("Invalid command specified") from None
    if found.find_keys is None and all("not_key" in spec.flags.split() for spec in found.key_specs):
        raise CommandError("The command has no key arguments")
    if not found.takes(len(args)):
        raise CommandError("Invalid number of arguments specified for command")
    if "no_mandatory_keys" not in found.flags:
        for spec in found.key_specs:
            if spec.keynum is not None and spec.keyword is None and not spec.positions(args):
                raise CommandError("Invalid arguments specified for command")
    return found


def _key_positions(found: Command, called: list[bytes]) -> list[int]:
    """Return the key positions, or raise CommandError if required keys are missing (Redis: getKeysSubcommandImpl)."""
    positions = found.key_positions(called)
    if not positions and "no_mandatory_keys" not in found.flags:
        raise CommandError("Invalid arguments specified for command")
    return positions


@command("command|getkeys", arity=-3, flags=FLAGS, since="2.8.13", group=GROUP, categories=CATEGORY)
def command_getkeys(client: Client, args: list[bytes]) -> bytes:
    """COMMAND GETKEYS command [arg [arg ...]] -> array

    Extracts the key names from an arbitrary command.
    Complexity: O(N) where N is the number of arguments
    """
    called = args[2:]
    positions = _key_positions(_resolve(client, called), called)
    return bulk_array([called[position] for position in positions])


@command("command|getkeysandflags", arity=-3, flags=FLAGS, since="7.0.0", group=GROUP, categories=CATEGORY)
def command_getkeysandflags(client: Client, args: list[bytes]) -> bytes:
    """COMMAND GETKEYSANDFLAGS command [arg [arg ...]] -> array

    Extracts the key names and access flags from an arbitrary command.
    Complexity: O(N) where N is the number of arguments
    """
    called = args[2:]
    found = _resolve(client, called)
    _key_positions(found, called)
    replies = [
        array([bulk(called[position]), key_flags(client.resp, flags)]) for position, flags in found.key_accesses(called)
    ]
    return array(replies)


@command("command|help", arity=2, flags=FLAGS, since="5.0.0", group=GROUP, categories=CATEGORY)
def command_help(client: Client, args: list[bytes]) -> bytes:
    """COMMAND HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
