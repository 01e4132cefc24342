/* The Python names that C depends on: classes and their slots, overridden methods, called methods and constants. `bind`
   resolves all of them at start-up and reports each one that is missing. Module names are relative to node/. */

#ifndef PYREDIS_REGISTRY_H
#define PYREDIS_REGISTRY_H

/* X(module, class, alias in C, slots used). Slot offsets are resolved once, so FIELD is as fast as a struct access. */
#define EACH_CLASS(X) \
    X("storage.keyspace.accesses", Accesses, accesses, ACCESSES_SLOTS) \
    X("storage.journal.backlog", Backlog, backlog, BACKLOG_SLOTS) \
    X("execution.admission", AdmissionChecks, admission, ADMISSION_SLOTS) \
    X("execution.context", NodeContext, context, CONTEXT_SLOTS) \
    X("execution.client", Client, client, CLIENT_SLOTS) \
    X("host.clock", Clock, clock, CLOCK_SLOTS) \
    X("execution.command", Command, command, COMMAND_SLOTS) \
    X("execution.connection", Connection, connection, CONNECTION_SLOTS) \
    X("storage.keyspace.database", Database, database, DATABASE_SLOTS) \
    X("execution.dispatch.dispatcher", Dispatcher, dispatcher, DISPATCHER_SLOTS) \
    X("scripting.engine", Engine, engine, ENGINE_SLOTS) \
    X("persistence.rdb.writer", EntryWriter, entry_writer, ENTRY_WRITER_SLOTS) \
    X("storage.expiry_index", ExpiryIndex, expiry, EXPIRY_SLOTS) \
    X("storage.types.hash.value", Hash, hash, HASH_SLOTS) \
    X("storage.journal.journal", Journal, journal, JOURNAL_SLOTS) \
    X("storage.keyspace.keyspace", Keyspace, keyspace, KEYSPACE_SLOTS) \
    X("storage.types.list.value", List, list, LIST_SLOTS) \
    X("execution.pubsub.channels", PubSub, pubsub, NO_SLOTS) \
    X("protocol.parser", RequestParser, parser, PARSER_SLOTS) \
    X("persistence.rdb.writer", Progress, progress, PROGRESS_SLOTS) \
    X("networking.reactor", Reactor, reactor, REACTOR_SLOTS) \
    X("protocol.reply", Resp3, resp3, NO_SLOTS) \
    X("scripting.running", ScriptRunner, runner, RUNNER_SLOTS) \
    X("storage.types.sorted_set.score_index", ScoreIndex, score_index, SCORE_INDEX_SLOTS) \
    X("storage.types.stream.block", OpenBlock, open_block, OPEN_BLOCK_SLOTS) \
    X("storage.types.stream.value", Stream, stream_value, STREAM_VALUE_SLOTS) \
    X("storage.types.set.value", Set, set, SET_SLOTS) \
    X("storage.types.sorted_set.value", SortedSet, sorted_set, SORTED_SET_SLOTS) \
    X("persistence.rdb.reader", SnapshotReader, snapshot_reader, SNAPSHOT_READER_SLOTS) \
    X("networking.traffic", Stats, stats, STATS_SLOTS) \
    X("storage.table", Table, table, TABLE_SLOTS) \
    X("execution.acl.user", User, user, USER_SLOTS) \
    X("execution.client", Transaction, transaction, TRANSACTION_SLOTS) \
    X("execution.blocking", Blocking, blocking, NO_SLOTS) \
    X("execution.interfaces", Permit, permit, PERMIT_SLOTS)

#define ACCESSES_SLOTS(X) X(_since_ms) X(clock) X(decay_minutes) X(kind) X(log_factor) X(tracks_reads)
#define ADMISSION_SLOTS(X) X(mask)
#define CONTEXT_SLOTS(X) X(admission)
#define BACKLOG_SLOTS(X) X(_block_bytes) X(_on_data) X(_tail) X(quiet)
#define CLIENT_SLOTS(X) \
    X(command) X(connection) X(db) X(flags) X(last_command) X(last_interaction_ms) X(out) X(blocked) X(propagated) \
    X(pushed) X(backend) X(feed) X(context) X(resp) X(running) X(silent) X(tracking) X(dispatcher) X(only_slot) \
    X(transaction) X(user) X(waiting_offset) X(commands_processed) X(net_input_bytes) X(net_output_bytes) \
    X(pipelined_commands) X(pipelines) X(reads_processed)
#define CLOCK_SLOTS(X) X(monotonic_ms) X(stale_at_ns) X(unix_ms)
#define COMMAND_SLOTS(X) \
    X(args_max) X(args_min) X(calls) X(function) X(is_write) X(key_count) X(key_first) X(key_last) \
    X(key_step) X(latencies) X(may_write) X(nanoseconds)
#define CONNECTION_SLOTS(X) \
    X(client) X(clock) X(close_after_reply) X(closed) X(dispatcher) X(fd) X(messages) X(parser) X(queued) X(reactor) \
    X(batch_commands) X(sock) X(stats) X(writing)
#define DATABASE_SLOTS(X) \
    X(accesses) X(expires) X(pinned_slot) X(index) X(keyspace) X(listener) X(served) X(size) X(slots) \
    X(subexpires)
#define DISPATCHER_SLOTS(X) \
    X(blocking) X(caller) X(_clock) X(_journal) X(_keyspace) X(observers) X(on_slow_command) \
    X(committed_offset) X(on_uncommitted_read) X(reply_max_bytes) X(slow_ns)
#define ENGINE_SLOTS(X) X(_host) X(_interpreter) X(_memory_max_bytes)
#define ENTRY_WRITER_SLOTS(X) X(expires) X(mappings) X(progress)
#define EXPIRY_SLOTS(X) X(_buckets) X(_when)
#define JOURNAL_SLOTS(X) X(active) X(database) X(held) X(offset) X(subscribers)
#define KEYSPACE_SLOTS(X) X(clock) X(dirty) X(hits) X(misses) X(on_miss) X(ready) X(reports_overwrites)
#define LIST_SLOTS(X) X(encoding) X(length) X(nodes) X(size_bytes)
#define NO_SLOTS(X)
#define PARSER_SLOTS(X) X(authenticated) X(tail_bytes)
#define PROGRESS_SLOTS(X) X(after_key) X(keys_done)
#define REACTOR_SLOTS(X) \
    X(_events_max) X(_handlers) X(_pending) X(_poller_fd) X(_must_yield) X(_working) X(before_send) X(busy_ns) \
    X(before_commit) X(clock) X(commit_barrier) X(cycles) X(linger_ms) X(update_clock)
#define OPEN_BLOCK_SLOTS(X) X(bytes_max) X(deleted) X(entries) X(ids)
#define STREAM_VALUE_SLOTS(X) X(_blocks) X(_starts) X(entries_added) X(first_id) X(last_id) X(length) X(max_deleted_id)
#define RUNNER_SLOTS(X) X(_client) X(_wrote)
#define HASH_SLOTS(X) X(encoding) X(expiries) X(fields)
#define SCORE_INDEX_SLOTS(X) X(_max_members) X(_max_scores) X(_members) X(_scores) X(_size) X(_tree)
#define SET_SLOTS(X) X(encoding) X(entries)
#define SORTED_SET_SLOTS(X) X(_index) X(encoding) X(scores)
#define TABLE_SLOTS(X) X(_depths) X(_mask) X(_partitions) X(_size)
#define USER_SLOTS(X) X(permits)
#define PERMIT_SLOTS(X) X(action) X(check_mask) X(command) X(is_routed) X(patterns)
#define TRANSACTION_SLOTS(X) X(input_bytes)
#define SNAPSHOT_READER_SLOTS(X) X(_buffer) X(_database) X(_expiry_ms) X(_is_valkey) X(_position) X(_thresholds)
#define STATS_SLOTS(X) X(net_input_bytes) X(net_output_bytes) X(reads_processed)

/* X(class alias, C function, calling convention): the C functions that override methods. Which method each one
   overrides is declared in Python, with `@overridden_in_c("database_lookup_read")`. */
#define EACH_OVERRIDE(X) \
    X(accesses, accesses_get, FASTCALL) \
    X(accesses, accesses__put, FASTCALL) \
    X(accesses, accesses_find_lowest, FASTCALL) \
    X(connection, connection_flush, NOARGS) \
    X(connection, connection_on_readable, NOARGS) \
    X(database, database_delete, FASTCALL) \
    X(database, database_lookup_write, O) \
    X(database, database_lookup_notouch, O) \
    X(database, database_mark_modified, FASTCALL) \
    X(database, database_put, FASTCALL) \
    X(database, database_remove, FASTCALL) \
    X(database, database_lookup_read, O) \
    X(database, database_set, FASTCALL) \
    X(database, database_mark_shrunk, FASTCALL) \
    X(dispatcher, dispatcher_call, FASTCALL) \
    X(dispatcher, dispatcher_run, FASTCALL) \
    X(engine, engine_run, FASTCALL) \
    X(entry_writer, entry_writer_chunks, NOARGS) \
    X(hash, hash_update, FASTCALL) \
    X(journal, journal_append, FASTCALL) \
    X(list, list_pop, FASTCALL) \
    X(list, list_push, FASTCALL) \
    X(pubsub, pubsub__deliver, FASTCALL) \
    X(reactor, reactor__drain, O) \
    X(reactor, reactor__iterate_until, O) \
    X(score_index, score_index_insert, FASTCALL) \
    X(score_index, score_index_remove, FASTCALL) \
    X(set, set_update, FASTCALL) \
    X(snapshot_reader, snapshot_reader__read_entries, O) \
    X(sorted_set, sorted_set_count_before, O) \
    X(sorted_set, sorted_set_pop_lowest, NOARGS) \
    X(sorted_set, sorted_set_put, FASTCALL) \
    X(sorted_set, sorted_set_members, FASTCALL) \
    X(sorted_set, sorted_set_ranked, FASTCALL) \
    X(sorted_set, sorted_set_update, FASTCALL) \
    X(sorted_set, sorted_set_remove, O) \
    X(stream_value, stream_value_append, FASTCALL) \
    X(table, table___contains__, O) \
    X(table, table___delitem__, O) \
    X(table, table_get, FASTCALL) \
    X(table, table_random_key, O)

/* X(class alias, method): methods that C calls by name. */
#define EACH_CALLED(X) \
    X(backlog, journal_entry) \
    X(dispatcher, _finish) \
    X(client, push) \
    X(clock, update_if_stale) \
    X(command, key_positions) \
    X(command, track) \
    X(connection, _enqueue) \
    X(connection, _on_eof) \
    X(connection, _on_read_failed) \
    X(connection, _on_received) \
    X(connection, _run) \
    X(connection, _on_sent) \
    X(connection, _on_write_failed) \
    X(connection, flush) \
    X(connection, on_readable) \
    X(connection, on_writable) \
    X(dispatcher, process) \
    X(dispatcher, _reply_to_exception) \
    X(dispatcher, admit_output) \
    X(dispatcher, execute) \
    X(dispatcher, has_filled_time_slice) \
    X(dispatcher, run) \
    X(entry_writer, encode_in_python) \
    X(journal, _panic) \
    X(journal, append_all) \
    X(parser, feed) \
    X(reactor, _before_send) \
    X(reactor, _flush) \
    X(reactor, fault) \
    X(reactor, schedule) \
    X(runner, _run_command) \
    X(runner, _internal_error) \
    X(runner, _decode_reply) \
    X(runner, _after_slow_command) \
    X(sorted_set, count_before) \
    X(blocking, serve_after)

/* X(name): attributes of built-in types, hiredis and `Options`, which `bind` does not check. */
#define EACH_NAME(X) X(errno) X(getrandbits) X(gets) X(insert) \
    X(recv) X(send) X(_words) X(rejection)

/* X(module, name): integers, available as `constants.NAME`. */
#define EACH_CONSTANT(X) \
    X("execution.dispatch.dispatcher", FINISH_FLAGS) \
    X("execution.dispatch.permits", DATABASE_SHIFT) \
    X("execution.connection", DIRECT_READ_FLAGS) \
    X("execution.command", CHECK_CHANNELS) \
    X("storage.keyspace.accesses", AHEAD_SHARE) \
    X("storage.keyspace.accesses", FREQUENCY_BITS) \
    X("storage.keyspace.accesses", FREQUENCY_INITIAL) \
    X("storage.keyspace.accesses", FREQUENCY_MAX) \
    X("storage.keyspace.accesses", MINUTE_MAX) \
    X("storage.keyspace.accesses", MINUTE_MS) \
    X("storage.keyspace.accesses", METADATA_BITS) \
    X("storage.keyspace.accesses", METADATA_MAX) \
    X("storage.keyspace.accesses", TICK_SHIFT) \
    X("execution.memory.eviction", LARGE_BYTES) \
    X("storage.keyspace.database", SLOT_DICT_MAX_ENTRIES) \
    X("execution.client", CLIENT_CLOSING) \
    X("execution.client", CLIENT_BLOCKED) \
    X("execution.client", CLIENT_RECEIVES_PUSHES) \
    X("execution.connection", MESSAGE_COPIED_MAX_BYTES) \
    X("execution.connection", READ_CHUNK_BYTES) \
    X("execution.connection", BATCH_COMMANDS_MAX) \
    X("execution.connection", BATCH_NS) \
    X("networking.reactor", DRAIN_TARGET_NS) \
    X("networking.reactor", STALL_NS) \
    X("networking.reactor", EVENTS_PER_POLL) \
    X("networking.reactor", EVENTS_PER_POLL_MIN) \
    X("protocol.reply", LARGE_REPLY_BYTES) \
    X("execution.histogram", STEP_BITS) \
    X("execution.histogram", TIME_MAX_NS) \
    X("storage.types.list.format", NODE_MAX_BYTES) \
    X("storage.codecs.rdb", OPCODE_EXPIRETIME_MS) \
    X("storage.codecs.rdb", OPCODE_SLOT_INFO) \
    X("storage.codecs.rdb", QUICKLIST_NODE_PACKED) \
    X("storage.codecs.rdb", TYPE_HASH) \
    X("storage.codecs.rdb", TYPE_HASH_LISTPACK) \
    X("storage.codecs.rdb", TYPE_LIST_QUICKLIST_2) \
    X("storage.codecs.rdb", TYPE_SET) \
    X("storage.codecs.rdb", TYPE_SET_INTSET) \
    X("storage.codecs.rdb", TYPE_SET_LISTPACK) \
    X("storage.codecs.rdb", TYPE_STREAM_LISTPACKS_2) \
    X("storage.codecs.rdb", TYPE_STREAM_LISTPACKS_3) \
    X("storage.codecs.rdb", TYPE_STREAM_LISTPACKS_4) \
    X("storage.codecs.rdb", TYPE_STREAM_LISTPACKS_5) \
    X("storage.codecs.rdb", TYPE_STRING) \
    X("storage.codecs.rdb", TYPE_ZSET_2) \
    X("storage.codecs.rdb", TYPE_ZSET_LISTPACK) \
    X("persistence.rdb.writer", CHUNK_BYTES) \
    X("scripting.engine", FAILED) \
    X("scripting.engine", UNCHECKED_STRING_BYTES) \
    X("scripting.running", LONG_CALL_NS) \
    X("storage.types.list.value", ANY_FITS_BYTES) \
    X("storage.types.list.value", HEADER_BYTES) \
    X("storage.types.list.value", LONG_MIN_BYTES) \
    X("storage.types.list.value", NODE_MAX_ELEMENTS) \
    X("storage.types.packed", PACKED_EXPIRING_HASH) \
    X("storage.types.packed", PACKED_HASH) \
    X("storage.types.packed", PACKED_INTSET) \
    X("storage.types.packed", PACKED_LIST) \
    X("storage.types.packed", PACKED_MAX_ELEMENTS) \
    X("storage.types.packed", PACKED_MAX_LIST_BYTES) \
    X("storage.types.packed", PACKED_QUICKLIST) \
    X("storage.types.packed", PACKED_SET) \
    X("storage.types.packed", SCANNED_MAX_BYTES) \
    X("storage.types.packed", PACKED_SORTED_SET) \
    X("storage.types.sorted_set.score_index", BLOCK_MAX_ENTRIES) \
    X("storage.types.sorted_set.score_index", BLOCK_MIN_ENTRIES) \
    X("storage.types.sorted_set.score_index", JOINED_MAX_ENTRIES) \
    X("storage.types.sorted_set.value", UNORDERED_MAX_ENTRIES) \
    X("storage.types.stream.block", ENTRY_MAX_BYTES) \
    X("storage.types.stream.block", LONG_OVERHEAD) \
    X("storage.types.stream.block", SHORT_MAX_BYTES) \
    X("storage.types.stream.block", SHORT_OVERHEAD) \
    X("storage.types.stream.block", DATA_MAX_BYTES) \
    X("storage.types.stream.idempotency", DURATION_DEFAULT_SECONDS) \
    X("storage.types.stream.idempotency", ENTRIES_DEFAULT) \
    X("storage.table", DEPTH_MAX) \
    X("storage.table", DICT_MAX_ENTRIES) \
    X("storage.table", MERGED_MAX_ENTRIES) \
    X("storage.table", MERGE_BELOW_ENTRIES) \
    X("storage.table", PARTITION_MAX_ENTRIES) \
    X("storage.table", SAMPLE_BOUND_FACTOR)

#endif
