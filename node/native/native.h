/* What the C files of the data plane share: how they read slots of the Python classes, and each other's functions.

   The law of this directory: a C function stands in for a Python method and does its plainest case alone.
   Whatever is unusual goes to the Python method that it stands in for, before anything has been changed.
   No command's logic lives here, and no state but what `bind` found, caches of pure functions, what is prefetched next,
   which script runs, and the allocator's (memory.h). */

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

/* FIELD(object, client, flags): the slot `flags` of a Client as an lvalue; NULL while it was never set. */
#define FIELD(object, name, slot) (*(PyObject **)((char *)(object) + name##_layout.slot))
#define IS(object, name) ((object) != NULL && Py_TYPE(object) == name##_layout.type)

/* The constants that Python handed over. */
#define DECLARE_CONSTANT(module, name) Py_ssize_t name;
extern struct constants { EACH_CONSTANT(DECLARE_CONSTANT) } constants;
#define DECLARE_TUPLE(module, name) extern PyObject *name;
EACH_TUPLE(DECLARE_TUPLE)

/* The functions that stand in for Python methods. */
#define SIGNATURE_NOARGS PyObject *self, PyObject *ignored
#define SIGNATURE_O PyObject *self, PyObject *argument
#define SIGNATURE_FASTCALL PyObject *self, PyObject *const *args, Py_ssize_t count
#define DECLARE_OVERRIDE(class, function, kind) PyObject *function(SIGNATURE_##kind);
EACH_OVERRIDE(DECLARE_OVERRIDE)

/* ORIGINAL(database_lookup_read): the Python function that this one stands in for. */
#define ENUMERATE_ORIGINAL(class, function, kind) ORIGINAL_##function,
enum { EACH_OVERRIDE(ENUMERATE_ORIGINAL) ORIGINALS };
extern PyObject *native_originals[ORIGINALS];
#define ORIGINAL(function) native_originals[ORIGINAL_##function]

/* function(self, first, second), where a NULL ends the arguments early; and function(self, *args) for up to so many. */
#define APPLIED_MAX 7
PyObject *native_apply(PyObject *function, PyObject *self, PyObject *first, PyObject *second);
PyObject *native_apply_all(PyObject *function, PyObject *self, PyObject *const *args, Py_ssize_t count);

/* The int 0, of which there is only one. */
extern PyObject *native_zero;

static inline bool is_zero(PyObject *number) {
    return number == native_zero;
}

/* Whether a client's commands may run as they are, by its `flags`: tracking adds something to their replies only. */
static inline bool is_unguarded(PyObject *flags) {
    return is_zero(flags) || (flags != NULL && PyLong_CheckExact(flags) && PyLong_AsLong(flags) == constants.CLIENT_TRACKING);
}

/* Whether a collection has that encoding. */
static inline bool has_encoding(PyObject *encoding, const char *name) {
    return encoding != NULL && PyBytes_CheckExact(encoding) && strcmp(PyBytes_AS_STRING(encoding), name) == 0;
}

/* Replace a slot's object by a new reference. */
static inline void store(PyObject **slot, PyObject *value) {
    PyObject *before = *slot;
    *slot = value;
    Py_XDECREF(before);
}

/* Verify the assumptions about CPython's internals. Returns false with an exception set if one does not hold. */
bool native_check_internals(void);

/* time.perf_counter_ns(). */
long long native_now_ns(void);

/* One more call of the command took so long: its histogram. -1 with an exception. */
int native_count_time(PyObject *command, long long took_ns);

/* Add to the int in a slot; -1 with an exception where there is none. */
int native_add(PyObject **slot, long long change);

/* Put a number into a slot; -1 with an exception. */
int native_store_number(PyObject **slot, Py_ssize_t value);

/* The names of methods that C calls, interned: `name__admit`. */
#define DECLARE_CALLED(class, method) extern PyObject *name_##method;
#define DECLARE_NAME(method) extern PyObject *name_##method;
EACH_CALLED(DECLARE_CALLED)
EACH_NAME(DECLARE_NAME)

/* self.name(first, second), where a NULL ends the arguments early. */
PyObject *native_call(PyObject *self, PyObject *name, PyObject *first, PyObject *second);

/* The hash slot of a key (bytes). */
unsigned native_key_slot(PyObject *key);

/* What `Database.accesses` notes, if it isn't None. The key's entry may move by that. */
void native_note_access(PyObject *database, PyObject *key, bool written);

static inline void native_note(PyObject *database, PyObject *key, bool written) {
    if (FIELD(database, database, accesses) != Py_None) {
        native_note_access(database, key, written);
    }
}

/* -- CompactDict, the dict of the data plane's own (compact.c) */

typedef struct {
    const char *data;
    Py_ssize_t size;
} Text;

static inline Text text_of(PyObject *bytes) {
    return (Text){PyBytes_AS_STRING(bytes), PyBytes_GET_SIZE(bytes)};
}

typedef struct {
    PyObject_HEAD
    uint64_t *cells;
    uint32_t size, room;
} CompactDict;

extern PyTypeObject native_compact_type, native_compact_iterator_type;

static inline bool is_compact(PyObject *object) {
    return object != NULL && Py_TYPE(object) == &native_compact_type;
}

/* What an entry holds: None, a string, a packed collection, a float, an int, or an object that is none of these. */
typedef enum { HELD_NONE, HELD_TEXT, HELD_PACKED, HELD_SCORE, HELD_NUMBER, HELD_OBJECT } Held;

/* An entry of a dict of either kind, as long as it isn't changed. No reference is taken. */
typedef struct {
    Text key;
    PyObject *key_object; /* the key, where it is held as one; or NULL */
    Held kind;
    uint32_t note; /* of the key's uses (accesses.c); 0: it has none, which takes no room */
    Text text; /* a string or a packed collection */
    union {
        double score;
        long long number;
        PyObject *object;
    };
} Entry;

/* Whether the value is a string. */
static inline bool native_is_string(const Entry *entry) {
    return entry->kind == HELD_TEXT || (entry->kind == HELD_OBJECT && PyBytes_CheckExact(entry->object));
}

/* What the value is, into all but the key. */
void native_describe(PyObject *value, Entry *entry);

/* New references; NULL with an exception. */
PyObject *native_key_of(const Entry *entry);
PyObject *native_value_of(const Entry *entry);

/* What PyObject_Hash gives for bytes. */
Py_hash_t native_hash(Text text);

/* An empty one with room for so many entries; NULL with an exception. */
CompactDict *native_compact_new(size_t room);

/* Whether the key is there; then `entry` is filled. */
bool native_compact_find(const CompactDict *dict, Text key, Py_hash_t hash, Entry *entry);

/* The entry at that place, from 0 to `size` - 1. */
Entry native_compact_at(const CompactDict *dict, size_t at);

/* The entry for these two, of which no reference is taken. */
Entry native_entry_of(PyObject *key, PyObject *value);

/* Store an entry. With `spares` a value that is no string is left, and nothing is done. `before`, if it isn't NULL, gets a new
   reference to the value that was replaced. */
enum { PUT_FAILED = -1, PUT_REPLACED, PUT_ADDED, PUT_SPARED };
int native_compact_store(CompactDict *dict, Py_hash_t hash, const Entry *entry, bool spares, PyObject **before);

/* Whether the key is there; then `at` is its place, and `note` its note. */
bool native_compact_note(const CompactDict *dict, PyObject *key, size_t *at, uint32_t *note);

/* The entry at that place has this note, which isn't 0, from now on; if there is memory for it. */
void native_compact_set_note(CompactDict *dict, size_t at, uint32_t note);

/* Whether it was there. */
bool native_compact_remove(CompactDict *dict, PyObject *key);

/* Move all entries into the half that this bit of their hash selects; into `joined`. These have room for all. */
void native_compact_split(CompactDict *dict, Py_hash_t bit, CompactDict *const half[2]);
void native_compact_join(CompactDict *one, CompactDict *other, CompactDict *joined);

/* For prefetching: where a key's cell is, about; and where its entry is, or NULL. */
const void *native_compact_cell(const CompactDict *dict, Py_hash_t hash);
const void *native_compact_block(const CompactDict *dict, Py_hash_t hash);

/* -- a database's keys */

/* The CompactDict or Table that the key is, or would be, in; NULL where that is not plain. Borrowed. */
PyObject *native_slot_mapping(PyObject *database, PyObject *key);

/* The same without a look at what it is, for which the processor might have to wait. */
PyObject *native_slot_item(PyObject *database, PyObject *key);

/* Whether the key has a value, expired or not: `entry`. `*plain` says whether that is the answer. */
bool native_look_up(PyObject *database, PyObject *key, Entry *entry, bool *plain);

/* Store a packed value in the place of a packed one or of none, as that many changes: 1, 0 where that is not plain, -1 with
   an exception. */
int native_put_packed(PyObject *database, PyObject *key, Text packed, long long changes);


/* The CompactDict that the key's time to live is, or would be, in; borrowed, NULL where that is not plain. */
CompactDict *native_times_of(PyObject *expires, Py_hash_t hash);

/* A key's time to live: whether there is one, which is in `when_ms` then. Never an exception. */
typedef enum { TIME_NONE, TIME_SET, TIME_UNKNOWN } Timed;
Timed native_time_of(PyObject *expires, Text key, Py_hash_t hash, long long *when_ms);

/* ExpiryIndex.discard: whether there was one; -1 with an exception. */
int native_discard_time(PyObject *expires, PyObject *key);

/* Have the processor fetch what looking up the keys of this many commands, from `first` on, will read. */
#define PREFETCHED_KEYS 16
void native_prefetch(PyObject *database, PyObject *commands, Py_ssize_t first);

/* The same for so many keys, PREFETCHED_KEYS at most. */
void native_prefetch_keys(PyObject *database, PyObject *const *keys, Py_ssize_t count);

/* The same for a command of many keys, while it runs: when it looks up the argument `next`, those behind it are fetched.
   One command at a time has that; `args` is NULL when it has ended. */
extern struct ahead {
    PyObject *args; /* borrowed */
    Py_ssize_t next;
} native_ahead;
void native_prefetch_ahead(PyObject *database);

static inline void native_looks_up(PyObject *database, PyObject *key) {
    if (native_ahead.args != NULL && native_ahead.next < PyList_GET_SIZE(native_ahead.args)
        && PyList_GET_ITEM(native_ahead.args, native_ahead.next) == key) {
        native_prefetch_ahead(database);
    }
}

/* -- mappings: what collections and slots hold, a dict, a CompactDict or a Table (table.c). Keys are bytes; each function
   says whether it was plain, and nothing was done if not. */

/* The CompactDict that the key is, or would be, in: the Table's partition, or the mapping itself. Borrowed, NULL where there
   is none. */
CompactDict *native_compact_of(PyObject *mapping, PyObject *key);

/* The value: a new reference, or NULL, with an exception or where there is none. */
PyObject *native_mapping_get(PyObject *mapping, PyObject *key, bool *plain);

/* mapping[key] = value, as native_compact_store. */
int native_mapping_put(PyObject *mapping, PyObject *key, PyObject *value, bool spares, PyObject **before, bool *plain);

/* The same for a CompactDict or Table, with the entry made. */
int native_mapping_store(PyObject *mapping, PyObject *key, const Entry *entry, bool spares, PyObject **before, bool *plain);

/* Whether one entry more leaves the mapping what it is: a dict becomes a Table when it has too many. */
static inline bool native_mapping_stays(PyObject *mapping) {
    return !PyDict_CheckExact(mapping) || PyDict_GET_SIZE(mapping) < constants.DICT_MAX_ENTRIES;
}

/* How many entries; -1 where that is not plain. */
Py_ssize_t native_mapping_size(PyObject *mapping);

/* del mapping[key]; the caller holds the key. -1 with an exception. */
int native_delete(PyObject *mapping, PyObject *key);

/* A walk over a mapping that doesn't change meanwhile, in the order in which Python iterates. */
typedef struct {
    PyObject *mapping, *partition; /* borrowed */
    Py_ssize_t next, at;           /* the next partition's place; where in this one */
} Entries;

/* Whether it is plain. */
bool native_entries_of(PyObject *mapping, Entries *entries);

/* The next one; false at the end. Takes no references. `key.data` is NULL where the key is no bytes. */
bool native_next_entry(Entries *entries, Entry *entry);

/* Return the mapping inside a Hash, Set or SortedSet (borrowed), or NULL for any other object. */
PyObject *native_collection_mapping(PyObject *collection);

/* A key, each as likely as any other, a new reference; NULL with an exception, or with `*plain` false. */
PyObject *native_random_key(PyObject *mapping, PyObject *rng, bool *plain);

/* Parse whole commands of bulk strings; appends lists of bytes to `commands`. Returns where the last one ends, or -1
   with an exception. */
Py_ssize_t native_parse(const char *data, Py_ssize_t size, Py_ssize_t bulk_max, bool takes_lines, PyObject *commands);

#define COUNT_DIGITS_MAX 9
#define LENGTH_DIGITS_MAX 10
#define LINE_END_BYTES 2

/* A canonical decimal and the line's end, e.g. `12\r\n`; the number, with `*at` behind it, or -1. */
static inline Py_ssize_t native_length(const char **at, const char *end, int digits_max) {
    const char *p = *at;
    Py_ssize_t number = 0;
    int digits = 0;
    while (p < end && *p >= '0' && *p <= '9') {
        if (++digits > digits_max) {
            return -1;
        }
        number = number * 10 + (*p++ - '0');
    }
    if (digits == 0 || (digits > 1 && **at == '0') || end - p < LINE_END_BYTES || p[0] != '\r' || p[1] != '\n') {
        return -1;
    }
    *at = p + LINE_END_BYTES;
    return number;
}

/* The number that an argument is, of up to 9 digits; -1 where it isn't written like that, or with zeros before it. */
static inline Py_ssize_t native_count_in(PyObject *argument) {
    Py_ssize_t digits = PyBytes_CheckExact(argument) ? PyBytes_GET_SIZE(argument) : 0, number = 0;
    const char *text = digits > 0 ? PyBytes_AS_STRING(argument) : "";
    if (digits == 0 || digits > COUNT_DIGITS_MAX || (digits > 1 && text[0] == '0')) {
        return -1;
    }
    for (Py_ssize_t i = 0; i < digits; i++) {
        if (text[i] < '0' || text[i] > '9') {
            return -1;
        }
        number = number * 10 + (text[i] - '0');
    }
    return number;
}

/* Whether a text is a canonical 64-bit integer (Redis: string2ll); then `*number` is that. */
bool native_int64(const char *text, Py_ssize_t size, long long *number);

/* RequestParser.feed: appends the commands that are whole now, and keeps the beginning of the next one. Returns where the
   strict parser has to go on, `size` if nowhere, -1 with an exception. `receives`: what comes next is read here, too. */
Py_ssize_t native_feed(PyObject *parser, const char *data, Py_ssize_t size, PyObject *commands, bool receives);

/* What the strict parser makes of the rest: a list of commands. */
PyObject *native_feed_strictly(PyObject *parser, const char *rest, Py_ssize_t size);

/* A large argument that has not arrived as a whole is received where it stays (large.c). */

/* Whether an argument of that size is one. */
bool native_is_large(Py_ssize_t size);

/* Keep the beginning of the argument that the parser is at. */
int native_keep_large(PyObject *parser, const char *data, Py_ssize_t size);

/* Whether there is one that goes on with what the socket has. */
bool native_has_large(PyObject *parser);

/* What was received into a large argument. */
typedef struct {
    Py_ssize_t size;   /* what readv gave: bytes, 0 at the end, -1 with errno */
    Py_ssize_t behind; /* how many bytes came behind the argument, in `chunk` */
    PyObject *command; /* the command that is whole now, or NULL */
} Received;

/* Receive more of it: -1 with an exception. */
int native_receive_large(PyObject *parser, int fd, char *chunk, Py_ssize_t chunk_bytes, Received *received);

/* The exception that is set, with its traceback, taken: a new reference. */
PyObject *native_take_error(void);

/* What one round of a reactor gathers. */
#define ROUND_MAX_READY 256
typedef struct {
    PyObject *reactor;
    PyObject *stats; /* of the connections that were counted here; NULL before the first */
    long long input_bytes, output_bytes, reads;
    PyObject *ready[ROUND_MAX_READY]; /* connections with output */
    size_t count;
    long long started_ns;
    bool is_flushing; /* these go out now: others are told to the reactor */
} Round;

/* This thread's round, NULL outside of one. */
extern _Thread_local Round *native_round;

/* Whether a command of so many arguments may be called as it is: it has no subcommands, and they are as many as it
   takes. Never an exception. */
bool native_takes(PyObject *command, Py_ssize_t count);

/* Dispatcher.log_slow_command; -1 with an exception. */
int native_stood_out(PyObject *dispatcher, PyObject *client, PyObject *command, PyObject *args, long long took_ns,
                     PyObject *reply);

/* Whether somebody watches every command, which only Python tells of. */
bool native_is_observed(PyObject *dispatcher);

/* The reply to the exception that a command's function raised; NULL if that is no Exception. */
PyObject *native_raised(PyObject *dispatcher, PyObject *client, PyObject *command, PyObject *args);

/* The connection's socket; -1 where there is none. */
int native_file_descriptor(PyObject *connection);

/* Connection.on_readable. */
PyObject *native_on_readable(PyObject *connection);

/* The result of one recv() on a connection. */
typedef struct {
    PyObject *connection; /* borrowed */
    int fd;
    char *data;
    Py_ssize_t done; /* bytes received, 0 at end of input, or -errno */
} Transfer;

/* Connection.on_readable in three steps, so that the reactor can read ahead. Receive into `input->data`; false, with
   nothing read, if the fast path does not apply. */
#define CHUNK_MAX_BYTES (16 * 1024) /* READ_CHUNK_BYTES is no more */
#define CHUNK_LARGE_MAX_BYTES (256 * 1024) /* READ_CHUNK_LARGE_BYTES is no more */
bool native_receive(PyObject *connection, Transfer *input);

/* The commands that are whole, and where the last one ends; NULL with an exception, or where nothing came. */
PyObject *native_parse_input(const Transfer *input, Py_ssize_t *end);

/* Run them: None, or NULL with an exception. `commands` is taken, or NULL where they aren't parsed yet. */
PyObject *native_received(const Transfer *input, PyObject *commands, Py_ssize_t end);

/* Append to a client's output, a bytearray; and empty it, which keeps the memory that an ordinary reply takes, so that
   the next one needs none. -1 with an exception. */
int native_append(PyObject *out, const char *data, Py_ssize_t size);
int native_clear(PyObject *out);

/* So many bytes objects as an array of bulks; NULL with an exception. */
PyObject *native_encoded_array(PyObject *const *words, Py_ssize_t count);

/* Append a command (a list of bytes) to a bytearray: how many bytes that were; 0 and nothing where it would reach
   `limit`, -1 with an exception. */
Py_ssize_t native_append_command(PyObject *to, PyObject *args, Py_ssize_t limit);

/* Whether `Keyspace.dirty` isn't what it was. `dirty += 0` makes another object of the same number. */
static inline bool native_is_changed(PyObject *dirty, PyObject *before) {
    return dirty != before && (dirty == NULL || before == NULL || PyObject_RichCompareBool(dirty, before, Py_NE) != 0);
}

/* Dispatcher._changed. */
PyObject *native_changed(PyObject *dispatcher, PyObject *client, PyObject *args);

/* Dispatcher.run; -1 with an exception. */
Py_ssize_t native_run(PyObject *dispatcher, PyObject *client, PyObject *commands);

/* The answer to what a script calls, an `Answer` (node/scripting/engine.py); or `*is_encoded`, and it is the reply, which is
   to be decoded. No exception comes of it, but NULL if there is no memory. */
PyObject *native_answer(PyObject *runner, PyObject *args, bool *is_encoded);

/* Engine._start for a list of bytes: bytes, a tuple, or NULL with an exception. */
PyObject *native_start(PyObject *engine, PyObject *function, bool is_eval, long resp, Py_ssize_t keys, PyObject *args,
                       Py_ssize_t first);

/* Whether Lua has room for so many bytes more, and the script can be started here. Changes nothing. */
bool native_can_start(PyObject *engine, PyObject *args, Py_ssize_t first);

/* Runner._decoded, which makes an `Answer` of every reply. */
PyObject *native_decoded(PyObject *runner, PyObject *reply);

/* Write `:-12\r\n` or `$5\r\n`; how many bytes that were. */
#define NUMBER_MAX_BYTES 24 /* a marker, a 64-bit integer with its sign, and \r\n */
Py_ssize_t native_put_number(char *at, char mark, long long number);

/* Write the header of a msgpack array (0x90, 15, 0xdc), a map (0x80, 15, 0xde) or a string without type (0xa0, 31, 0xda) of
   that size: the next free place. */
unsigned char *native_put_packed_header(unsigned char *at, size_t count, unsigned char small, size_t small_max,
                                        unsigned char large);

/* Write an integral double's digits; how many, 0 for one that has a fraction or is too large. */
Py_ssize_t native_put_integral(char *at, double value);

/* A text as a bulk string. */
PyObject *native_bulk(const char *data, Py_ssize_t size);

/* An integer reply. */
PyObject *native_integer(long long value);

extern PyMethodDef native_bits_functions[];
extern PyMethodDef native_compact_functions[];
extern PyMethodDef native_crash_functions[];
extern PyMethodDef native_defrag_functions[];
extern PyMethodDef native_encode_functions[];
extern PyMethodDef native_geo_functions[];
extern PyMethodDef native_hyperloglog_functions[];

/* lzf.c: at most `size` less LZF_GAIN_MIN bytes into `into`, which has room for `size`; how many, or 0 if it doesn't pay. */
#define LZF_TEXT_MIN 20
#define LZF_GAIN_MIN 4
size_t native_compress(const char *text, size_t size, char *into);
extern PyMethodDef native_lzf_functions[];
extern PyMethodDef native_input_functions[];
extern PyMethodDef native_keyspace_functions[];
extern PyMethodDef native_lua_functions[];
extern PyMethodDef native_memory_functions[];
extern PyMethodDef native_packed_functions[];
extern PyMethodDef native_parse_functions[];
extern PyMethodDef native_slot_functions[];
extern PyMethodDef native_sort_functions[];
extern PyMethodDef native_stream_functions[];

#endif
