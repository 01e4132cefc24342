"""Remember revoked logins and permissions, so that an outdated file or backup does not bring them back.

A login is an enabled user with one of its passwords. The catalog keeps only a digest of each revoked login, and of
each set of permissions that a user no longer has.
"""

from hashlib import sha256
from typing import Final

from ...execution.acl.user import hash_password
from ...execution.acl.users import DEFAULT_USER, Users
from ...protocol.errors import CommandError, as_text
from .model import REVOKED, SETTING, USERS, Catalog, Writes

REVOKED_MAX: Final = 4096
_PASSWORD: Final = SETTING, "requirepass"
_KEYS: Final = (USERS,), _PASSWORD
_ANY_PASSWORD: Final = b"#"
_EMPTY_PASSWORD: Final = b"#" + hash_password(b"")
_FLAGS: Final = b"on", b"off", b"nopass", b"sanitize-payload", b"skip-sanitize-payload"


def plan_revocations(catalog: Catalog, writes: Writes, own_users: Users, *, may_restore: bool) -> Writes:
    """Return the write that records what `writes` revoke. `own_users` apply if the catalog has no users.

    Raises:
        CommandError: If a revoked login or permission would work again, unless `may_restore` is set.
    """
    if writes.keys().isdisjoint(_KEYS):
        return {}
    values: Writes = {(USERS,): b"\n".join(user.line for user in own_users)}
    values |= {key: catalog.entries[key].value for key in _KEYS if key in catalog.entries}
    before, after = _find_logins(values), _find_logins(values | writes)
    old = entry.value.split() if (entry := catalog.entries.get((REVOKED,))) else []
    # `nopass` accepts every password, including revoked ones. The config file's password leaves no record.
    protected = {*old, *_find_protected(values), _digest(DEFAULT_USER, _ANY_PASSWORD)}
    opened = (_digest(name, b"nopass") for name in after.values() if _digest(name, _ANY_PASSWORD) in protected)
    restored = (after.keys() - before.keys()) & {*old, *opened}
    if restored and not may_restore:
        names = ", ".join(sorted({f"'{as_text(after[each])}'" for each in restored}))
        raise CommandError(f"{names} could log in again with a revoked password, or without a password", "REVOKED")
    old_rules, new_rules = _find_permissions(values), _find_permissions(values | writes)
    for name in () if may_restore else sorted(old_rules.keys() & new_rules):
        if _digest(name, new_rules[name]) in old and _is_wider(own_users, new_rules[name], old_rules[name]):
            raise CommandError(f"'{as_text(name)}' would regain permissions that were revoked", "REVOKED")
    before |= {_digest(name, rules): name for name, rules in old_rules.items()} | _find_protected(values)
    after |= {_digest(name, rules): name for name, rules in new_rules.items()} | _find_protected(values | writes)
    new = [each for each in dict.fromkeys([*old, *before]) if each not in after]
    return {} if new == old else {(REVOKED,): b" ".join(new[-REVOKED_MAX:])}


def _split_users(values: Writes) -> list[tuple[bytes, list[bytes]]]:
    """Return each user's name and rules. The rules are not parsed, because they may name a missing module."""
    lines = (line.split(b" ") for line in (values[USERS,] or b"").split(b"\n"))
    return [(name, rules) for _, name, *rules in lines]


def _find_protected(values: Writes) -> dict[bytes, bytes]:
    """Return the name of each user that has a password, by a digest that does not depend on the password."""
    return {
        _digest(name, _ANY_PASSWORD): name
        for name, rules in _split_users(values)
        if any(rule.startswith(b"#") for rule in rules)
    }


def _find_logins(values: Writes) -> dict[bytes, bytes]:
    """Return the user's name by the digest of each login."""
    logins: dict[bytes, bytes] = {}
    for name, rules in _split_users(values):
        proofs = [rule for rule in rules if rule == b"nopass" or rule.startswith(b"#")] or [b"certificate"]
        # An unset variable in a template gives the empty password, which protects no more than `nopass`.
        proofs = [b"nopass" if proof == _EMPTY_PASSWORD else proof for proof in proofs]
        if name == DEFAULT_USER and (password := values.get(_PASSWORD)) is not None:
            proofs = [b"#" + hash_password(password) if password else b"nopass"]
        if b"on" in rules:
            logins |= {_digest(name, proof): name for proof in proofs}
    return logins


def _find_permissions(values: Writes) -> dict[bytes, bytes]:
    """Return the rules for commands, keys, channels and databases by the user's name."""
    return {
        name: b" ".join(rule for rule in rules if rule not in _FLAGS and not rule.startswith(b"#"))
        for name, rules in _split_users(values)
    }


def _is_wider(users: Users, new_rules: bytes, old_rules: bytes) -> bool:
    try:
        new, old = (users.parse(b"user any " + rules, "catalog")[b"any"] for rules in (new_rules, old_rules))
    except CommandError:  # The old rules name a missing module.
        return True
    return not old.includes(new)


def _digest(name: bytes, proof: bytes) -> bytes:
    return sha256(b"%b %b" % (name, proof)).hexdigest()[:16].encode()
