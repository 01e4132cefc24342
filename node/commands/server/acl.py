"""ACL subcommands (Redis: aclCommand in acl.c)."""

from ...execution.acl.categories import acl_categories, all_categories
from ...execution.acl.log import Entry
from ...execution.acl.rules import Selector
from ...execution.acl.users import Users
from ...execution.client import Client
from ...execution.command import command
from ...execution.interfaces import Reason
from ...host.system import HOST
from ...protocol.arguments.numbers import parse_integer
from ...protocol.errors import CommandError, as_text, subcommand_error
from ...protocol.reply import OK, array, bulk, bulk_array, integer
from ..components import acl_command
from ..docs import container_help

ADMIN = "admin noscript loading stale"
UNPRIVILEGED = "noscript loading stale"
GROUP = "server"

GENPASS_BITS = 256
GENPASS_MAX_BITS = 4096
LOG_DEFAULT_COUNT = 10


def _require_acl_file(users: Users, client: Client) -> Users:
    if not client.config.aclfile:
        raise CommandError(
            "This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL"
            " SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in"
            " order to store users in the Redis configuration."
        )
    return users


@acl_command("acl|setuser", arity=-3, flags=ADMIN, since="6.0.0", group=GROUP,
             tips=("request_policy:all_nodes", "response_policy:all_succeeded"))  # fmt: skip
def acl_setuser(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL SETUSER username [rule [rule ...]] -> OK

    Creates and modifies an ACL user and its rules.
    Complexity: O(N). Where N is the number of rules provided.
    """
    with users.changed_by(client):
        users.set(args[2], args[3:])
    return OK


@acl_command("acl|deluser", arity=-3, flags=ADMIN, since="6.0.0", group=GROUP,
             tips=("request_policy:all_nodes", "response_policy:all_succeeded"))  # fmt: skip
def acl_deluser(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL DELUSER username [username ...] -> number of users deleted

    Deletes ACL users, and terminates their connections.
    Complexity: O(1) amortized time considering the typical user.
    """
    with users.changed_by(client):
        return integer(users.delete(args[2:]))


def _selector_fields(selector: Selector) -> list[bytes]:
    """Encode a selector for ACL GETUSER. Redis has no `databases` field, so it only appears if restricted."""
    fields = {b"commands": selector.commands_text, b"keys": selector.keys_text, b"channels": selector.channels_text}
    if selector.databases is not None:
        fields[b"databases"] = selector.databases_text
    return [bulk(part) for field in fields.items() for part in field]


@acl_command("acl|getuser", arity=3, flags=ADMIN, since="6.0.0", group=GROUP)
def acl_getuser(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL GETUSER username -> map or null

    Lists the ACL rules of a user.
    Complexity: O(N). Where N is the number of password, command and pattern rules that the user has.
    """
    user = users.get(args[2])
    if user is None:
        return client.resp.null
    first, *others = user.selectors
    selectors = [client.resp.map(_selector_fields(selector)) for selector in others]
    return client.resp.map(
        [
            *(bulk(b"flags"), client.resp.bulk_set(user.flags)),
            *(bulk(b"passwords"), bulk_array([*user.passwords])),
            *_selector_fields(first),
            *(bulk(b"selectors"), array(selectors)),
        ]
    )


@acl_command("acl|list", arity=2, flags=ADMIN, since="6.0.0", group=GROUP)
def acl_list(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL LIST -> array of lines

    Dumps the effective rules in ACL file format.
    Complexity: O(N). Where N is the number of configured users.
    """
    return bulk_array(users.lines())


@acl_command("acl|users", arity=2, flags=ADMIN, since="6.0.0", group=GROUP)
def acl_users(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL USERS -> array of names

    Lists all ACL users.
    Complexity: O(N). Where N is the number of configured users.
    """
    return bulk_array([user.name for user in users])


@command("acl|whoami", arity=2, flags=UNPRIVILEGED, since="6.0.0", group=GROUP)
def acl_whoami(client: Client, args: list[bytes]) -> bytes:
    """ACL WHOAMI -> the user's name

    Returns the authenticated username of the current connection.
    Complexity: O(1)
    """
    return bulk(client.user.name)


@acl_command("acl|load", arity=2, flags=ADMIN, since="6.0.0", group=GROUP)
def acl_load(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL LOAD -> OK

    Reloads the rules from the configured ACL file.
    Complexity: O(N). Where N is the number of configured users.
    """
    with users.changed_by(client):
        _require_acl_file(users, client).load()
    return OK


@acl_command("acl|save", arity=2, flags=ADMIN, since="6.0.0", group=GROUP,
             tips=("request_policy:all_nodes", "response_policy:all_succeeded"))  # fmt: skip
def acl_save(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL SAVE -> OK

    Saves the effective ACL rules in the configured ACL file.
    Complexity: O(N). Where N is the number of configured users.
    """
    _require_acl_file(users, client).save()
    return OK


@command("acl|cat", arity=-2, flags=UNPRIVILEGED, since="6.0.0", group=GROUP)
def acl_cat(client: Client, args: list[bytes]) -> bytes:
    """ACL CAT [category] -> array

    Lists the ACL categories, or the commands inside a category.
    Complexity: O(1) since the categories and commands are a fixed set.
    """
    if len(args) > 3:
        raise subcommand_error(args)
    if len(args) == 2:
        return bulk_array([name.encode() for name in all_categories()])
    category = args[2].lower().decode("utf-8", "replace")
    if category not in all_categories():
        raise CommandError(f"Unknown category '{as_text(args[2][:128])}'")
    commands = client.context.table.original
    return bulk_array([name for name, each in commands.items() if category in acl_categories(each)])


@command("acl|genpass", arity=-2, flags=UNPRIVILEGED, since="6.0.0", group=GROUP)
def acl_genpass(client: Client, args: list[bytes]) -> bytes:
    """ACL GENPASS [bits] -> hexadecimal digits

    Generates a pseudorandom, secure password that can be used to identify ACL users.
    Complexity: O(1)
    """
    if len(args) > 3:
        raise subcommand_error(args)
    bits = parse_integer(args[2]) if len(args) > 2 else GENPASS_BITS
    if not 0 < bits <= GENPASS_MAX_BITS:
        raise CommandError(
            "ACL GENPASS argument must be the number of bits for the output password, a positive number up to "
            f"{GENPASS_MAX_BITS}"
        )
    digits = (bits + 3) // 4
    return bulk(HOST.random_hex((digits + 1) // 2)[:digits].encode())


def _log_entry(client: Client, entry: Entry) -> bytes:
    reason, context, subject, user = entry.what
    fields = {
        b"count": integer(entry.count),
        b"reason": bulk(reason.name.lower().replace("_", "-").encode()),
        b"context": bulk(context),
        b"object": bulk(subject),
        b"username": bulk(user),
        b"age-seconds": client.resp.double((client.clock.monotonic_ms - entry.updated.monotonic_ms) / 1000),
        b"client-info": bulk(entry.client_info),
        b"entry-id": integer(entry.number),
        b"timestamp-created": integer(entry.created_unix_ms),
        b"timestamp-last-updated": integer(entry.updated.unix_ms),
    }
    return client.resp.map([part for name, value in fields.items() for part in (bulk(name), value)])


@acl_command("acl|log", arity=-2, flags=ADMIN, since="6.0.0", group=GROUP)
def acl_log(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL LOG [count | RESET] -> array of maps, or OK

    Lists recent security events generated due to ACL rules.
    Complexity: O(N) with N being the number of entries shown.
    """
    if len(args) > 3:
        raise subcommand_error(args)
    events = users.log
    if len(args) > 2 and args[2].lower() == b"reset":
        events.clear()
        return OK
    count = max(0, parse_integer(args[2])) if len(args) > 2 else LOG_DEFAULT_COUNT
    return array([_log_entry(client, entry) for entry in events.newest(count)])


@acl_command("acl|dryrun", arity=-4, flags=ADMIN, since="7.0.0", group=GROUP)
def acl_dryrun(users: Users, client: Client, args: list[bytes]) -> bytes:
    """ACL DRYRUN username command [arg [arg ...]] -> OK, or the reason for denial

    Simulates the execution of a command by a user, without executing the command.
    Complexity: O(1).
    """
    called = args[3:]
    user = users.get(args[2])
    if user is None:
        raise CommandError(f"User '{as_text(args[2])}' not found")
    found = client.context.table.find(called)
    if found is None:
        raise CommandError(f"Command '{as_text(called[0])}' not found")
    if not found.takes(len(called)):
        raise found.arity_error()
    denial = user.denial(found, called, client.db.index)
    if denial is None:
        return OK
    reason, position = denial
    name = as_text(user.name)
    if reason is Reason.COMMAND:
        text = f"User {name} has no permissions to run the '{found.name}' command"
    elif reason is Reason.DATABASE:
        text = f"User {name} has no permissions to access database {as_text(called[position])}"
    else:
        text = f"User {name} has no permissions to access the '{as_text(called[position])}' {reason.name.lower()}"
    return bulk(text.encode("utf-8", "surrogateescape"))


@command("acl|help", arity=2, flags="loading stale", since="6.0.0", group=GROUP)
def acl_help(client: Client, args: list[bytes]) -> bytes:
    """ACL HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)
