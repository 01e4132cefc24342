"""CLUSTER GATEWAY: the handshake with which gateways connect to a node's data port."""

from ...cluster.gateway import identity
from ...cluster.gateway.backend import Backend
from ...execution.acl.auth import block_if_throttled, start_session
from ...execution.acl.certificate_login import log_in_by_certificate
from ...execution.client import Client
from ...protocol.errors import CommandError, SyntaxError_
from ...protocol.reply import NO_REPLY, simple
from ...server.data_node import DataNode
from ..components import node_command
from .admin import require_cluster, require_recipient

_FLAGS = "admin noscript loading stale no_auth no_multi allow_busy"


@node_command("cluster|gateway", arity=-4, flags=_FLAGS, since="7.2.0", group="cluster")
def cluster_gateway(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER GATEWAY <UPSTREAM | RELAY> address [argument [argument ...]] -> status

    Internal. Turns a new connection into a gateway's upstream connection, or into a client of this node's gateway.
    Complexity: O(1)
    """
    require_cluster(server)
    connection, gateway = client.connection, server.gateway
    is_new = not (client.subscriptions or client.tracking or client.watch or client.db.index)
    if connection is None or gateway is None or connection.dispatcher is not server.dispatcher or not is_new:
        raise CommandError("CLUSTER GATEWAY requires a new connection to a data port")
    voucher = client.login if identity.can_vouch(client) else None
    address = identity.proxied_address(client, args[3])
    match [args[2].upper(), *args[4:]]:
        case [b"UPSTREAM", name, password, digest, node_id]:
            require_recipient(server, node_id)
            if identity.needs_password(server.users, name, digest, voucher) and block_if_throttled(
                server.users, client, args, name
            ):
                return NO_REPLY
            identity.switch_to(server.users, client, name, password, digest, voucher=voucher)
            connection.dispatcher = client.backend = backend = Backend(
                server.dispatcher, connection, server.cluster, server.users, server.pubsub, voucher=voucher
            )
            reply = simple(b"%d %b" % (client.id, backend.boundary.hex().encode()))
        case [b"RELAY", *certificate_names]:
            if certificate_names and voucher is None:
                raise CommandError("The gateway must log in as masteruser to pass on certificate logins", "NOPERM")
            start_session(server.users, client)
            log_in_by_certificate(server.users, client, certificate_names, voucher=voucher)
            gateway.attach(connection)
            reply = simple(b"OK %016x" % server.cluster.core.view.find_cluster_id())
        case _:
            raise SyntaxError_
    client.peer = address
    return reply
