"""Pub/sub commands (Redis: pubsub.c)."""

from pyredis_cluster.client.protocol.error_texts import CLUSTER_DISABLED

from ..execution.client import CLIENT_PRIMARY, CLIENT_SCRIPT, Client
from ..execution.command import command, keys
from ..execution.pubsub.channels import PubSub, Topic
from ..execution.pubsub.events import find_subject
from ..protocol.arguments.glob import matcher
from ..protocol.arguments.numbers import parse_integer
from ..protocol.errors import CommandError, as_text, subcommand_error
from ..protocol.reply import ZERO, array, bulk, bulk_array, integer
from ..replication.restart_guard import HELLO_CHANNEL
from ..server.base import Server
from .components import pubsub_command, server_command
from .docs import container_help

SUBSCRIBER = "pubsub noscript loading stale"
PUBLISHER = "pubsub loading stale fast may_replicate"
QUERY = "pubsub loading stale"
GROUP = "pubsub"
CHANNELS = keys("not_key")
_HELLO_CHANNEL = HELLO_CHANNEL.encode()


def _subscribe(pubsub: PubSub, client: Client, args: list[bytes], topic: Topic) -> bytes:
    # For backward compatibility, Redis allows SUBSCRIBE and PSUBSCRIBE inside MULTI, but not SSUBSCRIBE.
    if client.flags & CLIENT_SCRIPT or (client.transaction is not None and topic is pubsub.shard_channels):
        raise CommandError(f"{as_text(args[0]).upper()} isn't allowed for a DENY BLOCKING client")
    if pubsub.peers is not None and client.frontend is None and client.backend is None:
        return pubsub.peers.subscribe(client, args, topic)
    return pubsub.subscribe(client, topic, args[1:])


def _unsubscribe(pubsub: PubSub, client: Client, args: list[bytes], topic: Topic) -> bytes:
    return pubsub.unsubscribe(client, topic, args[1:] or None)


@pubsub_command("subscribe", arity=-2, flags=f"denyoom {SUBSCRIBER}", since="2.0.0", group=GROUP)
def subscribe(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """SUBSCRIBE channel [channel ...] -> a confirmation for each channel

    Listens for messages published to channels.
    Complexity: O(N) where N is the number of channels to subscribe to.
    """
    return _subscribe(pubsub, client, args, pubsub.channels)


@pubsub_command("unsubscribe", arity=-1, flags=SUBSCRIBER, since="2.0.0", group=GROUP)
def unsubscribe(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """UNSUBSCRIBE [channel [channel ...]] -> a confirmation for each channel

    Stops listening to messages posted to channels.
    Complexity: O(N) where N is the number of channels to unsubscribe.
    """
    return _unsubscribe(pubsub, client, args, pubsub.channels)


@pubsub_command("psubscribe", arity=-2, flags=f"denyoom {SUBSCRIBER}", since="2.0.0", group=GROUP)
def psubscribe(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """PSUBSCRIBE pattern [pattern ...] -> a confirmation for each pattern

    Listens for messages published to channels that match one or more patterns.
    Complexity: O(N) where N is the number of patterns to subscribe to.
    """
    return _subscribe(pubsub, client, args, pubsub.patterns)


@pubsub_command("punsubscribe", arity=-1, flags=SUBSCRIBER, since="2.0.0", group=GROUP)
def punsubscribe(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """PUNSUBSCRIBE [pattern [pattern ...]] -> a confirmation for each pattern

    Stops listening to messages published to channels that match one or more patterns.
    Complexity: O(N) where N is the number of patterns to unsubscribe.
    """
    return _unsubscribe(pubsub, client, args, pubsub.patterns)


@pubsub_command("ssubscribe", arity=-2, flags=f"denyoom {SUBSCRIBER}", keys=CHANNELS, since="7.0.0", group=GROUP)
def ssubscribe(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """SSUBSCRIBE shardchannel [shardchannel ...] -> a confirmation for each channel

    Listens for messages published to shard channels.
    Complexity: O(N) where N is the number of shard channels to subscribe to.
    """
    return _subscribe(pubsub, client, args, pubsub.shard_channels)


@pubsub_command("sunsubscribe", arity=-1, flags=SUBSCRIBER, keys=CHANNELS, since="7.0.0", group=GROUP)
def sunsubscribe(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """SUNSUBSCRIBE [shardchannel [shardchannel ...]] -> a confirmation for each channel

    Stops listening to messages posted to shard channels.
    Complexity: O(N) where N is the number of shard channels to unsubscribe.
    """
    return _unsubscribe(pubsub, client, args, pubsub.shard_channels)


def _forward(pubsub: PubSub, client: Client, args: list[bytes], *, in_shard: bool) -> None:
    """Forward a message to other cluster nodes or, outside a cluster, to replicas through the journal."""
    peers = pubsub.peers
    if peers is not None:
        peers.publish(args[1], args[2], in_shard=in_shard)
    elif not client.flags & CLIENT_PRIMARY:  # the primary's stream is forwarded as it is
        client.context.journal.append(client.db.index, args)


@server_command("publish", arity=3, flags=PUBLISHER, since="2.0.0", group=GROUP)
def publish(server: Server, client: Client, args: list[bytes]) -> bytes:
    """PUBLISH channel message -> number of clients on this node that received it

    Posts a message to a channel.
    Complexity: O(N+M) where N is the number of subscribers and M the number of patterns subscribed to by any client.
    """
    if args[1] == _HELLO_CHANNEL:
        if client.flags & CLIENT_PRIMARY:  # Redis does not check the sender. Sentinels greet each replica themselves.
            server.on_sentinel_hello()
            return ZERO
        server.users.check_sentinel(client, args[1], b"slaveof", b"replicaof")
        if not server.on_sentinel_hello():
            return integer(server.pubsub.publish(args[1], args[2]))
    pubsub = server.pubsub
    count = pubsub.publish(args[1], args[2])
    if client.context.journal.active or pubsub.peers is not None:
        _forward(pubsub, client, args, in_shard=False)
    return integer(count) if count else ZERO


@pubsub_command("spublish", arity=3, flags=PUBLISHER, keys=keys("not_key", 1, 1), since="7.0.0", group=GROUP)
def spublish(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """SPUBLISH shardchannel message -> number of clients on this node that received it

    Posts a message to a shard channel.
    Complexity: O(N) where N is the number of subscribers.
    """
    count = pubsub.publish_in_shard(args[1], args[2])
    _forward(pubsub, client, args, in_shard=True)
    return integer(count)


def _active_channels(client: Client, args: list[bytes], topic: Topic) -> bytes:
    if len(args) > 3:
        raise subcommand_error(args)
    names, user = [*topic.subscribers], client.user
    if not user.reads_all_data:
        names = [name for name in names if (subject := find_subject(name)) is None or user.can_read(*subject)]
    return bulk_array([*filter(matcher(args[2]), names)] if len(args) > 2 else names)


def _subscriber_counts(args: list[bytes], topic: Topic) -> bytes:
    return array([part for name in args[2:] for part in (bulk(name), integer(topic.count(name)))])


@pubsub_command("pubsub|channels", arity=-2, flags=QUERY, since="2.8.0", group=GROUP)
def pubsub_channels(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """PUBSUB CHANNELS [pattern] -> array of channels

    Returns the active channels.
    Complexity: O(N) where N is the number of active channels.
    """
    return _active_channels(client, args, pubsub.channels)


@pubsub_command("pubsub|numsub", arity=-2, flags=QUERY, since="2.8.0", group=GROUP)
def pubsub_numsub(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """PUBSUB NUMSUB [channel [channel ...]] -> array of channels and counts

    Returns a count of subscribers to channels; patterns don't count.
    Complexity: O(N) for the NUMSUB subcommand, where N is the number of requested channels
    """
    return _subscriber_counts(args, pubsub.channels)


@pubsub_command("pubsub|numpat", arity=2, flags=QUERY, since="2.8.0", group=GROUP)
def pubsub_numpat(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """PUBSUB NUMPAT -> integer

    Returns a count of unique pattern subscriptions.
    Complexity: O(1)
    """
    return integer(len(pubsub.patterns))


@pubsub_command("pubsub|shardchannels", arity=-2, flags=QUERY, since="7.0.0", group=GROUP)
def pubsub_shardchannels(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """PUBSUB SHARDCHANNELS [pattern] -> array of channels

    Returns the active shard channels.
    Complexity: O(N) where N is the number of active shard channels.
    """
    return _active_channels(client, args, pubsub.shard_channels)


@pubsub_command("pubsub|shardnumsub", arity=-2, flags=QUERY, since="7.0.0", group=GROUP)
def pubsub_shardnumsub(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """PUBSUB SHARDNUMSUB [shardchannel [shardchannel ...]] -> array of channels and counts

    Returns the count of subscribers of shard channels.
    Complexity: O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels
    """
    return _subscriber_counts(args, pubsub.shard_channels)


@command("pubsub|help", arity=2, flags="loading stale", since="6.2.0", group=GROUP)
def pubsub_help(client: Client, args: list[bytes]) -> bytes:
    """PUBSUB HELP -> array

    Returns helpful text about the different subcommands.
    Complexity: O(1)
    """
    return container_help(client)


@pubsub_command("cluster|syncchannels", arity=6, flags="admin noscript loading stale", since="7.2.0", group="cluster")
def cluster_syncchannels(pubsub: PubSub, client: Client, args: list[bytes]) -> bytes:
    """CLUSTER SYNCCHANNELS node-id run-id slots received -> 0

    An internal command that subscribes another node to the messages of all channels in the given slots.
    Complexity: O(N) where N is the number of slots
    """
    peers = pubsub.peers
    if peers is None:
        raise CommandError(CLUSTER_DISABLED)
    peers.listen(client, as_text(args[2]), as_text(args[3]), args[4], parse_integer(args[5]))
    return ZERO
