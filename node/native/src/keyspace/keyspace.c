/* Key hashing, and the fast paths of Database lookups and writes (node/storage/keyspace/database.py).

   Fast path: the key has not expired, its hash slot is not about to become a Table, and any value written is a string
   or a packed collection. Python must register unpacked collections (node/storage/keyspace/unpacked.py). */

#include "../native.h"
#include <string.h>

/* CRC-16/XMODEM, four bytes at a time. crc_table[n][b] is the CRC of byte b followed by n zero bytes. */
static unsigned short crc_table[4][256];

static void fill_crc_table(void) {
    for (unsigned byte = 0; byte < 256; byte++) {
        unsigned crc = byte << 8;
        for (int bit = 0; bit < 8; bit++) {
            crc = crc & 0x8000 ? (crc << 1) ^ 0x1021 : crc << 1;
        }
        crc_table[0][byte] = (unsigned short)crc;
    }
    for (int zeros = 1; zeros < 4; zeros++) {
        for (unsigned byte = 0; byte < 256; byte++) {
            unsigned crc = crc_table[zeros - 1][byte];
            crc_table[zeros][byte] = (unsigned short)((crc << 8) ^ crc_table[0][crc >> 8]);
        }
    }
}

static unsigned crc16(const unsigned char *data, Py_ssize_t size) {
    unsigned crc = 0;
    for (; size >= 4; size -= 4, data += 4) {
        crc = crc_table[3][(crc >> 8) ^ data[0]] ^ crc_table[2][(crc & 255) ^ data[1]] ^ crc_table[1][data[2]]
            ^ crc_table[0][data[3]];
    }
    for (; size > 0; size--, data++) {
        crc = ((crc << 8) & 0xFFFF) ^ crc_table[0][(crc >> 8) ^ *data];
    }
    return crc;
}

#define SLOT_MASK 16383 /* not from `constants`, so that `key_slot` also works before `bind` */

/* Hash the key, or only its {hash tag} if it has one. */
static unsigned key_slot(const char *data, Py_ssize_t size) {
    const char *open = memchr(data, '{', (size_t)size);
    if (open != NULL) {
        const char *close = memchr(open + 1, '}', (size_t)(data + size - open - 1));
        if (close != NULL && close != open + 1) {
            size = close - open - 1;
            data = open + 1;
        }
    }
    return crc16((const unsigned char *)data, size) & SLOT_MASK;
}

/* A cache of recent keys' hash slots. Prefetching, routing and each lookup all ask for the same keys. */
#define SLOT_CACHE_SIZE 32
#define CACHED_KEY_MAX_BYTES 1024
static struct {
    PyObject *key;
    unsigned slot;
} slot_cache[SLOT_CACHE_SIZE];

unsigned native_key_slot(PyObject *key) {
    size_t index = ((uintptr_t)key >> 5) % SLOT_CACHE_SIZE;
    if (key == slot_cache[index].key) {
        return slot_cache[index].slot;
    }
    if (crc_table[0][1] == 0) {
        fill_crc_table();
    }
    unsigned slot = key_slot(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key));
    if (PyBytes_GET_SIZE(key) <= CACHED_KEY_MAX_BYTES) {
        Py_INCREF(key);
        store(&slot_cache[index].key, key);
        slot_cache[index].slot = slot;
    }
    return slot;
}

static PyObject *key_slot_function(PyObject *module, PyObject *key) {
    if (!PyBytes_CheckExact(key)) {
        return PyErr_Format(PyExc_TypeError, "key must be bytes");
    }
    return PyLong_FromUnsignedLong(native_key_slot(key));
}

PyObject *native_slot_mapping(PyObject *database, PyObject *key) {
    return PyBytes_CheckExact(key) ? PyList_GET_ITEM(FIELD(database, database, slots), native_key_slot(key)) : NULL;
}

/* Whether the key has no TTL or expires in the future. */
static bool is_unexpired(PyObject *database, const Entry *entry) {
    PyObject *clock = FIELD(FIELD(database, database, keyspace), keyspace, clock);
    return !entry->has_expiry || entry->expiry_ms > int_of(FIELD(clock, clock, unix_ms));
}

bool native_lookup(PyObject *database, PyObject *key, Entry *entry, bool *fast_path) {
    native_before_lookup(database, key);
    const CompactDict *keys = native_compact_for_key(native_slot_mapping(database, key), key);
    bool is_present = keys != NULL && native_compact_find(keys, slice_of(key), PyObject_Hash(key), entry);
    *fast_path = keys != NULL && (!is_present || is_unexpired(database, entry));
    return is_present;
}

/* Return the entry's value and record the access. */
static PyObject *touch_and_get(PyObject *database, PyObject *key, const Entry *entry) {
    PyObject *value = native_value_of(entry);
    native_touch(database, key, false);
    return value;
}

static PyObject *read_key(PyObject *self, PyObject *key, PyObject *original, bool touches) {
    bool fast_path;
    Entry entry;
    bool is_present = native_lookup(self, key, &entry, &fast_path);
    PyObject *keyspace = FIELD(self, database, keyspace);
    if (!fast_path || (!is_present && FIELD(keyspace, keyspace, on_miss) != Py_None)) {
        return native_fallback(original, self, key, NULL);
    }
    if (!is_present) {
        if (native_add(&FIELD(keyspace, keyspace, misses), 1) < 0) {
            return NULL;
        }
        Py_RETURN_NONE;
    }
    if (native_add(&FIELD(keyspace, keyspace, hits), 1) < 0) {
        return NULL;
    }
    return touches ? touch_and_get(self, key, &entry) : native_value_of(&entry);
}

PyObject *database_lookup_read(PyObject *self, PyObject *key) {
    return read_key(self, key, ORIGINAL(database_lookup_read), true);
}

PyObject *database_lookup_notouch(PyObject *self, PyObject *key) {
    return read_key(self, key, ORIGINAL(database_lookup_notouch), false);
}

PyObject *database_lookup_write(PyObject *self, PyObject *key) {
    bool fast_path;
    Entry entry;
    bool is_present = native_lookup(self, key, &entry, &fast_path);
    if (!fast_path) {
        return native_fallback(ORIGINAL(database_lookup_write), self, key, NULL);
    }
    return is_present ? touch_and_get(self, key, &entry) : Py_NewRef(Py_None);
}

static KeyExpiries *expiries_of(PyObject *database) {
    return (KeyExpiries *)FIELD(database, database, expires);
}

static bool has_no_listener(PyObject *database) {
    return FIELD(database, database, listener) == Py_None;
}

/* Count a change and notify the listener. `event` may be NULL. */
static int signal_modified(PyObject *database, PyObject *key, bool created, PyObject *event) {
    if (native_add(&FIELD(FIELD(database, database, keyspace), keyspace, dirty), 1) < 0) {
        return -1;
    }
    native_touch(database, key, true);
    if (has_no_listener(database)) {
        return 0;
    }
    PyObject *listener = Py_NewRef(FIELD(database, database, listener));
    PyObject *stack[] = {key, created ? Py_True : Py_False, event == NULL ? Py_None : event};
    PyObject *returned = PyObject_Vectorcall(listener, stack, 3, NULL);
    Py_DECREF(listener);
    return status_of(returned);
}

PyObject *database_mark_modified(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 1 || count > 2) {
        return PyErr_Format(PyExc_TypeError, "expected modified(key, event)");
    }
    if (signal_modified(self, args[0], false, count == 2 ? args[1] : NULL) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

/* Return the mapping to store a key in (borrowed), or NULL if the fast path does not apply. Empty hash slots share one
   mapping, so an empty slot gets its own first. */
static PyObject *mapping_for(PyObject *database, PyObject *key) {
    PyObject *keys = native_slot_mapping(database, key);
    if (!is_compact(keys)) {
        return keys;
    }
    if (((CompactDict *)keys)->size == 0) {
        keys = (PyObject *)native_compact_new(1, false);
        if (keys == NULL || PyList_SetItem(FIELD(database, database, slots), native_key_slot(key), keys) < 0) {
            PyErr_Clear();
            return NULL;
        }
    }
    return ((CompactDict *)keys)->size < constants.SLOT_DICT_MAX_ENTRIES ? keys : NULL;
}

/* Update the key count and notify the listener. `done` is the PUT_* result. */
static int finish_store(PyObject *database, PyObject *key, int done, PyObject *event) {
    bool failed = done == PUT_FAILED || (done == PUT_ADDED && native_add(&FIELD(database, database, size), 1) < 0);
    return failed ? -1 : signal_modified(database, key, done == PUT_ADDED, event);
}

/* Store a string or packed collection. Python overwrites values that are not flat. */
static PyObject *put(PyObject *self, PyObject *key, PyObject *value, PyObject *event) {
    bool is_simple = PyBytes_CheckExact(value) || PyUnicode_CheckExact(value) || PyByteArray_CheckExact(value);
    PyObject *keys = is_simple ? mapping_for(self, key) : NULL;
    int done = keys != NULL ? native_mapping_put(keys, key, value, true, NULL) : PUT_SKIPPED;
    if (done == PUT_SKIPPED) {
        PyObject *args[] = {key, value, event};
        return native_fallback_args(ORIGINAL(database_put), self, args, event == NULL ? 2 : 3);
    }
    return finish_store(self, key, done, event) < 0 ? NULL : Py_NewRef(Py_None);
}

PyObject *database_put(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 2 || count > 3) {
        return PyErr_Format(PyExc_TypeError, "expected put(key, value, event)");
    }
    return put(self, args[0], args[1], count == 3 ? args[2] : NULL);
}

PyObject *database_set(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        return PyErr_Format(PyExc_TypeError, "expected set(key, value)");
    }
    KeyExpiries *expires = expiries_of(self);
    bool fast_path =
        has_no_listener(self) || FIELD(FIELD(self, database, keyspace), keyspace, reports_overwrites) != Py_True;
    if (fast_path && expires->count > 0 && !has_no_listener(self)) {
        native_lookup(self, args[0], &(Entry){0}, &fast_path);
    }
    if (!fast_path) {
        return native_fallback(ORIGINAL(database_set), self, args[0], args[1]);
    }
    if (native_discard_expiry(expires, args[0]) < 0) {
        return NULL;
    }
    native_touch(self, args[0], false);
    return put(self, args[0], args[1], NULL);
}

/* Remove a key that exists and has no field TTLs. */
static int remove_key(PyObject *self, PyObject *key, bool has_expiry, PyObject *event) {
    if (has_expiry) {
        native_count_expiry(expiries_of(self), key, -1, NEVER_MS);
    }
    bool failed =
        native_delete(native_slot_mapping(self, key), key) < 0 || native_add(&FIELD(self, database, size), -1) < 0;
    return failed ? -1 : signal_modified(self, key, false, event);
}

PyObject *database_remove(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    bool fast_path = false;
    Entry entry;
    bool is_present = count == 2 && native_lookup(self, args[0], &entry, &fast_path);
    if (!is_present || (!native_is_flat(&entry) && PyObject_Size(FIELD(self, database, subexpires)) != 0)) {
        return native_fallback_args(ORIGINAL(database_remove), self, args, count);
    }
    PyObject *value = native_value_of(&entry);
    if (value != NULL && remove_key(self, args[0], entry.has_expiry, args[1]) < 0) {
        Py_CLEAR(value);
    }
    return value;
}

PyObject *database_delete(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 1 || count > 2) {
        return PyErr_Format(PyExc_TypeError, "expected delete(key, counted)");
    }
    bool fast_path;
    Entry entry;
    bool is_present = native_lookup(self, args[0], &entry, &fast_path);
    if (fast_path && !is_present) {
        Py_RETURN_FALSE;
    }
    if (!fast_path || !native_is_flat(&entry)) {
        return native_fallback_args(ORIGINAL(database_delete), self, args, count);
    }
    return remove_key(self, args[0], entry.has_expiry, native_del_event) < 0 ? NULL : Py_NewRef(Py_True);
}

PyObject *database_mark_shrunk(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 2 || count > 3) {
        return PyErr_Format(PyExc_TypeError, "expected shrunk(key, collection, event)");
    }
    if (PyUnicode_CheckExact(args[1]) && PyUnicode_GET_LENGTH(args[1]) > 0) {
        return put(self, args[0], args[1], count == 3 ? args[2] : NULL);
    }
    if (PyUnicode_CheckExact(args[1]) && has_no_listener(self)) {
        PyObject *removed = database_remove(self, (PyObject *[]){args[0], native_del_event}, 2);
        return status_of(removed) < 0 ? NULL : Py_NewRef(Py_None);
    }
    bool has_elements = IS(args[1], list) ? !is_zero(FIELD(args[1], list, length))
                                          : native_mapping_size(native_collection_mapping(args[1])) > 0;
    if (!has_elements) {
        return native_fallback_args(ORIGINAL(database_mark_shrunk), self, args, count);
    }
    if (signal_modified(self, args[0], false, count == 3 ? args[2] : NULL) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

/* -- Loading */

/* Return a snapshot entry's database (borrowed) if its value needs no packing, else NULL. Streams load packed. */
static PyObject *database_for(PyObject *databases, PyObject *entry) {
    if (!PyTuple_CheckExact(entry) || PyTuple_GET_SIZE(entry) != 4) {
        return NULL;
    }
    PyObject *value = PyTuple_GET_ITEM(entry, 2);
    Py_ssize_t index = PyLong_AsSsize_t(PyTuple_GET_ITEM(entry, 0));
    bool is_simple = (PyBytes_CheckExact(value) || PyUnicode_CheckExact(value) || IS(value, stream_value)) && index >= 0
        && index < PyList_GET_SIZE(databases);
    PyObject *database = is_simple ? PyList_GET_ITEM(databases, index) : NULL;
    return IS(database, database) ? database : NULL;
}

static void prefetch_entries(PyObject *database, PyObject *entries, Py_ssize_t first) {
    PyObject *keys[PREFETCHED_KEYS];
    Py_ssize_t count = 0;
    for (; count < PREFETCHED_KEYS && first + count < PyList_GET_SIZE(entries); count++) {
        PyObject *entry = PyList_GET_ITEM(entries, first + count);
        if (!PyTuple_CheckExact(entry) || PyTuple_GET_SIZE(entry) != 4) {
            break;
        }
        keys[count] = PyTuple_GET_ITEM(entry, 1);
    }
    native_prefetch_keys(database, keys, count);
}

/* Store a snapshot entry with its expiry time. Returns 1, or 0 if it has expired, its key existed or the fast path does
   not apply. */
static int put_entry(PyObject *database, PyObject *item, PyObject *expired_before_ms) {
    PyObject *key = PyTuple_GET_ITEM(item, 1), *expiry_ms = PyTuple_GET_ITEM(item, 3);
    int overflow = 0;
    bool has_expiry = expiry_ms != Py_None;
    long long when_ms = has_expiry ? PyLong_AsLongLongAndOverflow(expiry_ms, &overflow) : NEVER_MS;
    bool has_expired = expired_before_ms != Py_None && when_ms < PyLong_AsLongLong(expired_before_ms);
    PyObject *keys = overflow != 0 || has_expired ? NULL : mapping_for(database, key);
    if (keys == NULL) {
        return 0;
    }
    Entry entry = native_entry_of(key, PyTuple_GET_ITEM(item, 2));
    entry.has_expiry = has_expiry;
    entry.expiry_ms = when_ms;
    int done = native_mapping_store(keys, key, &entry, true, NULL);
    if (done != PUT_ADDED) {
        return done == PUT_FAILED ? -1 : 0;
    }
    if (has_expiry) {
        native_count_expiry(expiries_of(database), key, 1, when_ms);
    }
    return finish_store(database, key, done, NULL) < 0 ? -1 : 1;
}

static PyObject *put_entries(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count < 2 || count > 3 || !PyList_CheckExact(args[0]) || !PyList_CheckExact(args[1])) {
        return PyErr_Format(PyExc_TypeError, "expected put_entries(databases, entries, expired_before_ms)");
    }
    PyObject *rest = PyList_New(0);
    for (Py_ssize_t i = 0; rest != NULL && i < PyList_GET_SIZE(args[1]); i++) {
        PyObject *entry = PyList_GET_ITEM(args[1], i), *database = database_for(args[0], entry);
        if (database != NULL && i % PREFETCHED_KEYS == 0) {
            prefetch_entries(database, args[1], i);
        }
        int stored = database == NULL ? 0 : put_entry(database, entry, count == 3 ? args[2] : Py_None);
        if (PyErr_Occurred() || (stored == 0 && PyList_Append(rest, entry) < 0)) {
            Py_CLEAR(rest);
        }
    }
    return rest;
}

PyMethodDef native_keyspace_functions[] = {
    {"key_slot", key_slot_function, METH_O},
    {"put_entries", (PyCFunction)put_entries, METH_FASTCALL},
    {NULL},
};
