"""CLUSTER FANOUT, with which another node runs its client's cluster-wide command on this shard."""

import hmac

from pyredis_cluster.gossip.model import slot_set
from pyredis_cluster.gossip.model.errors import Dropped

from ...cluster.gateway.identity import require_node
from ...execution.client import Client
from ...modules import shard_functions
from ...modules.execution import to_command_error
from ...modules.fan_out import Request, encode_answer, unpack
from ...modules.shard_functions import Answer, Outcome
from ...protocol.errors import CommandError
from ...protocol.reply import RESP2, RESP3, bulk
from ...server.data_node import DataNode
from ..components import node_command
from .admin import require_cluster, require_recipient


@node_command("cluster|fanout", arity=5, flags="admin noscript no_multi skip_slowlog", since="9.0.0", group="cluster")
def cluster_fanout(server: DataNode, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER FANOUT request slots node-id -> bulk

    An internal command that runs a module's shard function as a client of another node.
    Complexity: Depends on the function.
    """
    require_cluster(server)
    require_node(client)
    require_recipient(server, args[4])
    try:
        request, slots = Request(*unpack(args[2])), slot_set.decode(args[3])
        user, database = server.users.get(request.user), server.keyspace.databases[request.database]
        has_same_login = user is not None and hmac.compare_digest(request.credentials, user.credentials_digest())
    except ValueError, TypeError, IndexError, Dropped:
        raise CommandError("Invalid request") from None
    if user is None or not has_same_login:
        return bulk(encode_answer(Answer(Outcome.RETRY, "The user differs between nodes. See `acl check`.")))
    found = server.table.original.get(request.command.encode())
    function = None if found is None else server.modules.find_shard_function(found, request.function)
    if found is None or function is None:
        raise CommandError(f"It cannot run '{request.command}': load the same modules on all nodes")
    caller = Client(server.context, server.dispatcher, user)
    caller.db, caller.command, caller.resp = database, found, RESP3 if request.protocol == 3 else RESP2
    server.dispatcher.caller = caller
    try:
        answer = shard_functions.check_admission(caller, request.args) or shard_functions.call(
            server, caller, request.args, function, request.argument, slots, request.version
        )
        return bulk(encode_answer(answer))
    except BaseException as error:
        return bulk(encode_answer(shard_functions.answer_rejection(to_command_error(found, error))))
    finally:
        server.dispatcher.caller = client
