/* Declarations shared by all C files of the extension.

   Most functions here override a Python method and implement only its common case, the fast path. In any other case
   they call the Python method, before changing anything. A `bool *fast_path` parameter reports which of the two
   applies. Arguments are checked, but the slots of our own classes are trusted to have their annotated types.

   Commands and policies belong in Python. The exceptions are inner loops that C repeats for speed: writes to packed
   collections, GEOSEARCH, BITOP and HyperLogLog. Tests compare both versions.

   Unless stated otherwise, a function that returns an int returns -1 with an exception set on failure, and one that
   returns an object returns a new reference, or NULL with an exception set. The caller holds the GIL. */

#ifndef PYREDIS_NATIVE_H
#define PYREDIS_NATIVE_H

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#include "registry.h"

#define DECLARE_OFFSET(name) Py_ssize_t name;
#define DECLARE_LAYOUT(module, class_name, name, slots) \
    struct name##_layout { PyTypeObject *type; slots(DECLARE_OFFSET) }; \
    extern struct name##_layout name##_layout;
EACH_CLASS(DECLARE_LAYOUT)

/* FIELD(object, client, db) is the `db` slot of a Client as an lvalue. It is NULL if the slot was never assigned. */
#define FIELD(object, name, slot) (*(PyObject **)((char *)(object) + name##_layout.slot))
#define IS(object, name) ((object) != NULL && Py_TYPE(object) == name##_layout.type)

/* Constants read from Python by `bind`. */
#define DECLARE_CONSTANT(module, name) Py_ssize_t name;
extern struct constants {
    EACH_CONSTANT(DECLARE_CONSTANT)
} constants;

/* The functions that override Python methods. */
#define SIGNATURE_NOARGS PyObject *self, PyObject *ignored
#define SIGNATURE_O PyObject *self, PyObject *argument
#define SIGNATURE_FASTCALL PyObject *self, PyObject *const *args, Py_ssize_t count
#define DECLARE_OVERRIDE(class, function, kind) PyObject *function(SIGNATURE_##kind);
EACH_OVERRIDE(DECLARE_OVERRIDE)

/* ORIGINAL(hash_update) is the Python method that hash_update overrides. */
#define ENUMERATE_ORIGINAL(class, function, kind) ORIGINAL_##function,
enum { EACH_OVERRIDE(ENUMERATE_ORIGINAL) ORIGINALS };
extern PyObject *native_originals[ORIGINALS];
#define ORIGINAL(function) native_originals[ORIGINAL_##function]

/* Call an overridden Python method. In the first form a NULL argument ends the argument list. */
#define FALLBACK_ARGS_MAX 7
PyObject *native_fallback(PyObject *function, PyObject *self, PyObject *first, PyObject *second);
PyObject *native_fallback_args(PyObject *function, PyObject *self, PyObject *const *args, Py_ssize_t count);

/* The int 0, which CPython keeps as a singleton. */
extern PyObject *native_zero;
extern PyObject *native_del_event; /* b"del" */

static inline bool is_zero(PyObject *number) {
    return number == native_zero;
}

#define DIGITS(number) ((PyLongObject *)(number))->long_value.ob_digit
#define IS_POSITIVE(number, digits) ((((PyLongObject *)(number))->long_value.lv_tag & ~(uintptr_t)4) == (digits) << 3)

/* Return the value of an int, clamped to 64 bits. */
static inline long long int_of(PyObject *number) {
    if (is_zero(number)) {
        return 0;
    }
    if (PyLong_CheckExact(number) && (IS_POSITIVE(number, 1) || IS_POSITIVE(number, 2))) {
        const digit *digits = DIGITS(number);
        return IS_POSITIVE(number, 1) ? digits[0] : digits[0] | (long long)digits[1] << PyLong_SHIFT;
    }
    int overflow;
    long long value = PyLong_AsLongLongAndOverflow(number, &overflow);
    return overflow == 0 ? value : overflow * LLONG_MAX;
}

static inline bool has_flag(PyObject *client, Py_ssize_t mask) {
    return int_of(FIELD(client, client, flags)) & mask;
}

static inline bool is_request(PyObject *args) {
    return PyList_CheckExact(args) && PyList_GET_SIZE(args) > 0;
}

/* Release the result of a call. */
static inline int status_of(PyObject *result) {
    Py_XDECREF(result);
    return result == NULL ? -1 : 0;
}

static inline bool has_encoding(PyObject *encoding, const char *name) {
    return encoding != NULL && PyBytes_CheckExact(encoding) && strcmp(PyBytes_AS_STRING(encoding), name) == 0;
}

/* Assign to a slot. Steals the reference to `value`. */
static inline void store(PyObject **slot, PyObject *value) {
    PyObject *before = *slot;
    *slot = value;
    Py_XDECREF(before);
}

/* The same with a borrowed reference. */
static inline void store_ref(PyObject **slot, PyObject *value) {
    store(slot, Py_NewRef(value));
}

/* Append to a list. Steals `item`, even on failure. */
static inline int native_append_item(PyObject *list, PyObject *item) {
    int failed = item == NULL ? -1 : PyList_Append(list, item);
    Py_XDECREF(item);
    return failed;
}

/* Verify the assumptions about CPython's internals. Returns false with an exception set if one does not hold. */
bool native_check_internals(void);

/* Same clock as time.perf_counter_ns(). */
long long native_now_ns(void);

/* Command.count. */
int native_count_call(PyObject *command, long long took_ns);

/* Add `change` to the int in a slot. */
int native_add(PyObject **slot, long long change);

int native_store_number(PyObject **slot, Py_ssize_t value);

/* Interned names of the methods that C calls: `name_flush` is "flush". */
#define DECLARE_CALLED(class, method) extern PyObject *name_##method;
#define DECLARE_NAME(method) extern PyObject *name_##method;
EACH_CALLED(DECLARE_CALLED)
EACH_NAME(DECLARE_NAME)

/* Call self.name(first, second). A NULL argument ends the argument list. */
PyObject *native_call(PyObject *self, PyObject *name, PyObject *first, PyObject *second);

/* Return the hash slot of a bytes key. */
unsigned native_key_slot(PyObject *key);

/* Update a key's LRU/LFU metadata. This can move its entry. */
void native_record_access(PyObject *database, PyObject *key, bool written);

static inline void native_touch(PyObject *database, PyObject *key, bool written) {
    if (FIELD(database, database, accesses) != Py_None) {
        native_record_access(database, key, written);
    }
}

/* -- CompactDict (compact_dict.c) */

typedef struct {
    const char *data;
    Py_ssize_t size;
} Slice;

static inline Slice slice_of(PyObject *bytes) {
    return (Slice){PyBytes_AS_STRING(bytes), PyBytes_GET_SIZE(bytes)};
}

/* Return a string as bytes. The object in `*cached` is reused if it is equal, and replaced otherwise. */
static inline PyObject *native_reuse_bytes(PyObject **cached, Slice string) {
    if (*cached == NULL || PyBytes_GET_SIZE(*cached) != string.size
        || memcmp(PyBytes_AS_STRING(*cached), string.data, (size_t)string.size) != 0) {
        store(cached, PyBytes_FromStringAndSize(string.data, string.size));
    }
    return Py_XNewRef(*cached);
}

/* The number of keys with a TTL among some keys, and a lower bound of their expiry times. */
typedef struct {
    size_t count;
    long long first_ms;
} ExpirySummary;

#define NEVER_MS LLONG_MAX
#define NO_EXPIRIES ((ExpirySummary){0, NEVER_MS})

static inline void summarize(ExpirySummary *summary, Py_ssize_t change, long long when_ms) {
    summary->count += (size_t)change;
    summary->first_ms = Py_MIN(summary->first_ms, when_ms);
}

typedef struct {
    PyObject_HEAD
    uint64_t *cells;
    uint32_t size, capacity : 31;
    uint32_t has_scores : 1; /* `capacity` doubles follow the cells */
    ExpirySummary expiries;
} CompactDict;

extern PyTypeObject native_compact_type, native_compact_iterator_type;

static inline bool is_compact(PyObject *object) {
    return object != NULL && Py_TYPE(object) == &native_compact_type;
}

/* How a value is stored. Every kind except KIND_OBJECT is copied into the entry's block. */
typedef enum { KIND_NONE, KIND_STRING, KIND_PACKED, KIND_SCORE, KIND_INTEGER, KIND_OBJECT } ValueKind;

/* A borrowed view of an entry in a dict or CompactDict. It is valid until the mapping changes. */
typedef struct {
    Slice key;
    PyObject *key_object; /* NULL if the key is stored inline */
    ValueKind kind;
    uint32_t lru; /* LRU/LFU metadata (lru_lfu.c); 0 means none and takes no space */
    bool has_expiry;
    long long expiry_ms;
    Slice string; /* for KIND_STRING and KIND_PACKED */
    union {
        double score;
        long long number;
        PyObject *object;
    };
} Entry;

static inline bool native_is_string(const Entry *entry) {
    return entry->kind == KIND_STRING || (entry->kind == KIND_OBJECT && PyBytes_CheckExact(entry->object));
}

/* Whether a value needs no bookkeeping when it is overwritten or deleted: no lazy freeing and no field TTLs. */
static inline bool native_is_flat(const Entry *entry) {
    return entry->kind == KIND_PACKED
        ? entry->string.data[0] != constants.PACKED_EXPIRING_HASH
        : native_is_string(entry) || (entry->kind == KIND_OBJECT && PyByteArray_CheckExact(entry->object));
}

/* Start loading memory into the CPU's cache. Without the `asm`, GCC drops calls of functions that only prefetch. */
static inline void prefetch(const void *address) {
    __builtin_prefetch(address);
    __asm__ volatile("");
}

/* Prefetch the first `count` entries. */
void native_compact_prefetch(const CompactDict *dict, size_t count);

/* Fill in the value fields of `entry`. */
void native_describe(PyObject *value, Entry *entry);

PyObject *native_key_of(const Entry *entry);
PyObject *native_value_of(const Entry *entry);

/* Return the same hash as PyObject_Hash does for a bytes object. */
Py_hash_t native_hash(Slice string);

CompactDict *native_compact_new(size_t capacity, bool has_scores);

/* Fill `entry` and return true if the key exists. */
bool native_compact_find(const CompactDict *dict, Slice key, Py_hash_t hash, Entry *entry);

/* Return the entry at an index below `size`. */
Entry native_compact_at(const CompactDict *dict, size_t at);

/* Describe a key and a value as an entry, without taking references. */
Entry native_entry_of(PyObject *key, PyObject *value);

/* Insert or replace an entry. With `flat_only`, an existing value is kept, and the result is PUT_SKIPPED, unless it
   is flat or both are packed hashes with field TTLs. If `before` is not NULL, it receives a new reference to the
   replaced value. */
enum { PUT_FAILED = -1, PUT_REPLACED, PUT_ADDED, PUT_SKIPPED };
int native_compact_store(CompactDict *dict, Py_hash_t hash, const Entry *entry, bool flat_only, PyObject **before);

/* Get the index and the entry of a key. Returns false if it does not exist, or is a score and so has no metadata. */
bool native_compact_locate(const CompactDict *dict, PyObject *key, size_t *at, Entry *entry);

/* Set an entry's expiry time, or remove it if `when_ms` is NULL. Returns false if memory runs out. */
bool native_compact_set_expiry(CompactDict *dict, size_t at, const long long *when_ms);

/* Advance `*at` until its entry has an expiry time, and get that time. Returns false at the end. */
bool native_compact_next_expiry(const CompactDict *dict, size_t *at, long long *when_ms);

/* Set an entry's LRU/LFU metadata, which must not be 0. Does nothing if memory runs out. */
void native_compact_set_lru(CompactDict *dict, size_t at, uint32_t lru);

/* Returns whether the key existed. */
bool native_compact_remove(CompactDict *dict, PyObject *key);

/* Move all entries into the half that `bit` of their hash selects, or into `joined`. The targets must have the
   capacity, and scores if a source has them. */
void native_compact_split(CompactDict *dict, Py_hash_t bit, CompactDict *const half[2]);
void native_compact_join(CompactDict *one, CompactDict *other, CompactDict *joined);

/* Addresses to prefetch for a hash: its approximate cell, and its likely entry block (or NULL). */
const void *native_compact_cell(const CompactDict *dict, Py_hash_t hash);
const void *native_compact_block(const CompactDict *dict, Py_hash_t hash);

/* -- The order of a sorted set (sorted_set.c) */

typedef struct {
    double score;
    Slice member;
} Scored;

static inline int compare_slices(Slice one, Slice other) {
    int order = memcmp(one.data, other.data, (size_t)Py_MIN(one.size, other.size));
    return order != 0 ? order : (one.size > other.size) - (one.size < other.size);
}

/* Compare by score and then by member. If `other` is a bound, a NaN score or a NULL member is ignored. */
static inline int compare_scored(Scored one, Scored other) {
    int order = (one.score > other.score) - (one.score < other.score);
    return order != 0 || other.member.data == NULL ? order : compare_slices(one.member, other.member);
}

/* Convert a `Bound` (node/storage/types/sorted_set/score_index.py). Returns false, without an exception, for unexpected types. */
bool native_read_bound(PyObject *tuple, Scored *bound, bool *inclusive);

/* -- Keys of a database */

/* Return the CompactDict or Table of the key's hash slot (borrowed), or NULL if the key is not bytes. */
PyObject *native_slot_mapping(PyObject *database, PyObject *key);

/* Fill `entry` and return true if the key exists. `*fast_path` is false if the key may have expired. */
bool native_lookup(PyObject *database, PyObject *key, Entry *entry, bool *fast_path);

/* The expiry times of a database's keys (key_expiries.c). */
#define EXPIRY_GROUPS 128
typedef struct {
    PyObject_HEAD
    PyObject *slots; /* the database's list */
    Py_ssize_t count;
    size_t slot, partition, group_end; /* the cursor of `due`, and the end of the last group that it has entered */
    ExpirySummary groups[EXPIRY_GROUPS];
} KeyExpiries;

extern PyTypeObject native_key_expiries_type;

static inline KeyExpiries *as_key_expiries(PyObject *object) {
    return object != NULL && Py_TYPE(object) == &native_key_expiries_type ? (KeyExpiries *)object : NULL;
}

/* Remove a key's TTL. Returns 1 if it had one, else 0. */
int native_discard_expiry(KeyExpiries *expires, PyObject *key);

/* Record that an entry with an expiry time was added (1), changed (0) or removed (-1, with NEVER_MS). */
void native_count_expiry(KeyExpiries *expires, PyObject *key, int change, long long when_ms);

/* Prefetch the keys of up to PREFETCHED_KEYS commands, starting at index `first`. */
#define PREFETCHED_KEYS 16
void native_prefetch(PyObject *database, PyObject *commands, Py_ssize_t first);

/* Prefetch up to PREFETCHED_KEYS keys. */
void native_prefetch_keys(PyObject *database, PyObject *const *keys, Py_ssize_t count);

/* Prefetch state of the running multi-key command. When it looks up argument `next`, the following keys are prefetched.
   `args` is NULL when no such command is running. */
extern struct ahead {
    PyObject *args; /* borrowed */
    Py_ssize_t next;
} native_ahead;
void native_prefetch_ahead(PyObject *database);

static inline void native_before_lookup(PyObject *database, PyObject *key) {
    if (native_ahead.args != NULL && native_ahead.next < PyList_GET_SIZE(native_ahead.args)
        && PyList_GET_ITEM(native_ahead.args, native_ahead.next) == key) {
        native_prefetch_ahead(database);
    }
}

/* -- Mappings: a dict, CompactDict or Table with bytes keys (table.c) */

/* Return the CompactDict responsible for a key (borrowed): a Table's partition or the mapping itself. NULL for a
   dict. */
CompactDict *native_compact_for_key(PyObject *mapping, PyObject *key);

/* Return the partition at an index of a Table's directory (borrowed), or NULL past the end. `*is_repeated` says whether
   it also has a lower index. A CompactDict is its own only partition. */
CompactDict *native_partition_at(PyObject *mapping, size_t index, bool *is_repeated);

/* Return the value, or NULL without an exception if the key does not exist. */
PyObject *native_mapping_get(PyObject *mapping, PyObject *key);

/* mapping[key] = value, for a bytes key. Arguments and result are those of native_compact_store. */
int native_mapping_put(PyObject *mapping, PyObject *key, PyObject *value, bool flat_only, PyObject **before);

/* The same with a prepared entry, for a CompactDict or Table only. */
int native_mapping_store(PyObject *mapping, PyObject *key, const Entry *entry, bool flat_only, PyObject **before);

/* Return the number of entries, or -1 (without an exception) for an unknown type. */
Py_ssize_t native_mapping_size(PyObject *mapping);

/* Whether one more entry fits without converting a dict to a Table. */
static inline bool native_mapping_has_capacity(PyObject *mapping) {
    return IS(mapping, table) || native_mapping_size(mapping) < constants.DICT_MAX_ENTRIES;
}

/* del mapping[key]. The caller must own a reference to the key. */
int native_delete(PyObject *mapping, PyObject *key);

/* An iterator in Python's iteration order. The mapping must not change while it is in use. */
typedef struct {
    PyObject *mapping, *partition; /* borrowed */
    Py_ssize_t next, at;           /* index of the next partition; position in the current one */
} EntryIter;

/* Start iterating. Returns false for an unknown type. */
bool native_iter_entries(PyObject *mapping, EntryIter *entries);

/* Get the next entry without taking references. Returns false at the end. `key.data` is NULL if the key is not
   bytes. */
bool native_next_entry(EntryIter *entries, Entry *entry);

/* Return the mapping inside a Hash, Set or SortedSet (borrowed), or NULL for any other object. */
PyObject *native_collection_mapping(PyObject *collection);

/* Return the size of a list's strings in a listpack, or -1 if it is not a list of bytes. */
Py_ssize_t native_listpack_bytes(PyObject *elements);

/* Whether the object is a list of (score, member) tuples. */
bool native_are_pairs(PyObject *pairs);

/* Return a tuple of two stolen references, or NULL if either is NULL. */
static inline PyObject *native_pair(PyObject *first, PyObject *second) {
    PyObject *pair = first == NULL || second == NULL ? NULL : PyTuple_Pack(2, first, second);
    Py_XDECREF(first);
    Py_XDECREF(second);
    return pair;
}

/* `_parse_commands` (node/protocol/parser.py). */
PyObject *native_parse(Slice input, Py_ssize_t *parsed_bytes);

#define COUNT_DIGITS_MAX 9
#define LENGTH_DIGITS_MAX 10
#define CRLF_BYTES 2

/* Parse a canonical decimal followed by CRLF, and advance `*at` past it. Returns -1 if there is none. */
static inline Py_ssize_t native_parse_length(const char **at, const char *end, int digits_max) {
    const char *p = *at;
    Py_ssize_t number = 0;
    int digits = 0;
    while (p < end && *p >= '0' && *p <= '9') {
        if (++digits > digits_max) {
            return -1;
        }
        number = number * 10 + (*p++ - '0');
    }
    if (digits == 0 || (digits > 1 && **at == '0') || end - p < CRLF_BYTES || p[0] != '\r' || p[1] != '\n') {
        return -1;
    }
    *at = p + CRLF_BYTES;
    return number;
}

/* `Options.leading` and `Options.parse` (node/protocol/arguments/options.py). */
PyObject *native_parse_leading_options(PyObject *module, PyObject *const *args, Py_ssize_t count);
PyObject *native_parse_options(PyObject *module, PyObject *const *args, Py_ssize_t count);

/* Parse a canonical 64-bit integer: no plus sign, no leading zeros, no "-0" (Redis: string2ll). */
bool native_int64(const char *string, Py_ssize_t size, long long *number);

/* Clear the current exception and return it, with its traceback attached. */
PyObject *native_take_error(void);

/* The state of one event-loop iteration. */
#define EVENTS_MAX 256
typedef struct {
    PyObject *reactor;
    PyObject *ready[EVENTS_MAX]; /* connections with pending output */
    size_t count;
    long long started_ns;
    bool is_flushing; /* `ready` is being sent, so new output is scheduled with the reactor instead */
} Iteration;

/* The current iteration of this thread, or NULL. */
extern _Thread_local Iteration *native_iteration;

/* Connection.on_readable for a plaintext connection. */
PyObject *native_on_readable(PyObject *connection);

/* The result of one recv() on a connection. */
typedef struct {
    PyObject *connection; /* borrowed */
    int fd;
    char *data;
    Py_ssize_t done; /* bytes received, 0 at end of input, or -errno */
} ReadResult;

/* Connection.on_readable in three steps, so that the reactor can read ahead. Step 1: receive into `input->data`.
   Returns false, without reading, if the fast path does not apply. */
#define CHUNK_MAX_BYTES (16 * 1024) /* upper bound of READ_CHUNK_BYTES */
bool native_receive(PyObject *connection, ReadResult *input);

/* Step 2: return the complete commands, and set `*end` to the bytes consumed. Also returns NULL if nothing was
   received. */
PyObject *native_parse_input(const ReadResult *input, Py_ssize_t *end);

/* Step 3: run the commands and return None. Steals `commands`, which is NULL if step 2 was skipped. */
PyObject *native_run_input(const ReadResult *input, PyObject *commands, Py_ssize_t end);

/* Append to a client's output bytearray. If it must grow, it gets `spare_bytes` more. */
int native_append(PyObject *out, Slice string, Py_ssize_t spare_bytes);

/* Encode bytes objects as a RESP array of bulk strings. If `null` is given, it replaces other objects. */
PyObject *native_encode_message(PyObject *module, PyObject *words);

/* Call `check_reply_size` (reply.py) for a large reply, before allocating it. That function changes no object that the caller
   is encoding unless it raises an exception, in which case this returns -1. */
int native_admit_reply(Py_ssize_t size);
extern PyObject *native_check_reply_size;

/* Append a RESP-encoded command to a bytearray and return its size. Returns 0, and appends nothing, if the bytearray
   would reach `limit` bytes. */
Py_ssize_t native_append_command(PyObject *to, PyObject *args, Py_ssize_t limit);

/* Return the permit that matches a request, or NULL. Never raises. */
PyObject *native_find_permit(PyObject *client, PyObject *args);

/* Dispatcher.call. `*now_ns` is the time at which the command begins, and is set to the time at which it ends. */
PyObject *native_call_command(PyObject *client, PyObject *command, PyObject *args, long long *now_ns);

/* Run a batch of commands, and return how many were run. */
Py_ssize_t native_run(PyObject *dispatcher, PyObject *client, PyObject *commands);

/* Write a RESP line such as `:-12\r\n` or `$5\r\n`, and return its length. */
#define NUMBER_MAX_BYTES 24 /* type byte, signed 64-bit integer, CRLF */
Py_ssize_t native_put_number(char *at, char mark, long long number);

/* Write a msgpack header and return its end. The last three arguments select the type: array (0x90, 15, 0xdc), map
   (0x80, 15, 0xde) or raw string (0xa0, 31, 0xda). */
unsigned char *native_put_packed_header(unsigned char *at, size_t count, unsigned char small, size_t small_max,
                                        unsigned char large);

/* Write a double as `format_double` does, and return its length. */
#define DOUBLE_MAX_BYTES 32
Py_ssize_t native_put_double(char *at, double value);

/* Encode a RESP bulk string or integer. */
PyObject *native_bulk(const char *data, Py_ssize_t size);

PyObject *native_integer(long long value);

extern PyMethodDef native_bits_functions[];
extern PyMethodDef native_compact_functions[];
extern PyMethodDef native_crash_functions[];
extern PyMethodDef native_heartbeat_functions[];
extern PyMethodDef native_defrag_functions[];
extern PyMethodDef native_double_functions[];
extern PyMethodDef native_reply_functions[];
extern PyMethodDef native_request_functions[];
extern PyMethodDef native_geo_functions[];
extern PyMethodDef native_hyperloglog_functions[];

/* Compress with LZF into a buffer of `size` bytes. Returns the compressed size, or 0 if fewer than LZF_GAIN_MIN bytes
   would be saved. */
#define LZF_INPUT_MIN 20
#define LZF_GAIN_MIN 4
size_t native_compress(const char *string, size_t size, char *into);
extern PyMethodDef native_lzf_functions[];
extern PyMethodDef native_rdb_array_functions[], native_rdb_read_functions[], native_rdb_save_functions[];
extern PyMethodDef native_keyspace_functions[];
extern PyMethodDef native_lua_functions[];
extern PyMethodDef native_slab_functions[];
extern PyMethodDef native_packed_functions[];
extern PyMethodDef native_parse_functions[], native_permit_functions[], native_prefetch_functions[];
extern PyMethodDef native_stream_functions[];

#endif
