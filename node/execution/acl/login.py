"""What a connection has proved. It stays open only while that proof would still log it in."""

from dataclasses import dataclass

from ..client import CLIENT_AUTH, Client
from ..interfaces import Proof
from .user import User, hash_password


@dataclass(frozen=True, slots=True)
class Login:
    """A login as `user`.

    Attributes:
        password_hashes: The user must keep one of these, or need no password. None if the login rests on a
            certificate or on `voucher`.
        voucher: The login of the gateway that has named the user without a password.
    """

    user: User
    password_hashes: tuple[bytes, ...] | None
    voucher: Proof | None = None

    @classmethod
    def with_password(cls, user: User, password: bytes) -> Login:
        return cls(user, (hash_password(password),))

    @property
    def is_valid(self) -> bool:
        user, hashes = self.user, self.password_hashes
        has_password = hashes is None or user.nopass or any(each in user.passwords for each in hashes)
        return user.enabled and has_password and (self.voucher is None or self.voucher.is_valid)


def log_in(client: Client, login: Login) -> None:
    client.switch_user(login.user)
    _set_login(client, login)
    client.flags &= ~CLIENT_AUTH
    client.is_stranger = False


def log_out(client: Client) -> None:
    """Limit the client to the commands that need no login, and to small requests."""
    _set_login(client, None)
    client.flags |= CLIENT_AUTH


def _set_login(client: Client, login: Login | None) -> None:
    client.login, client.authenticated = login, login is not None
    if client.connection is not None:
        client.connection.parser.authenticated = client.authenticated or client.backend is not None
