/* Key hashing, and the fast paths of Database lookups and writes (node/keyspace/database.py).

   Fast path: the key has not expired, its hash slot is not about to become a Table, and any value written is a string
   or a packed collection. Python must register unpacked collections (node/keyspace/unpacked.py). */

#include "native.h"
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
    return crc16((const unsigned char *)data, size) & (constants.SLOT_COUNT - 1);
}

/* A cache of recent keys' hash slots. Prefetching, routing and each lookup all ask for the same keys. */
#define REMEMBERED_KEYS 32
#define REMEMBERED_MAX_BYTES 1024
static struct {
    PyObject *key;
    unsigned slot;
} remembered[REMEMBERED_KEYS];

unsigned native_key_slot(PyObject *key) {
    size_t place = ((uintptr_t)key >> 5) % REMEMBERED_KEYS;
    if (key == remembered[place].key) {
        return remembered[place].slot;
    }
    if (crc_table[0][1] == 0) {
        fill_crc_table();
    }
    unsigned slot = key_slot(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key));
    if (PyBytes_GET_SIZE(key) <= REMEMBERED_MAX_BYTES) {
        Py_INCREF(key);
        store(&remembered[place].key, key);
        remembered[place].slot = slot;
    }
    return slot;
}

static PyObject *key_slot_function(PyObject *module, PyObject *key) {
    if (!PyBytes_CheckExact(key)) {
        PyErr_SetString(PyExc_TypeError, "a key is bytes");
        return NULL;
    }
    return PyLong_FromUnsignedLong(native_key_slot(key));
}

PyObject *native_slot_item(PyObject *database, PyObject *key) {
    PyObject *slots = FIELD(database, database, slots);
    if (!PyBytes_CheckExact(key) || slots == NULL || !PyList_CheckExact(slots)
        || PyList_GET_SIZE(slots) != constants.SLOT_COUNT) {
        return NULL;
    }
    return PyList_GET_ITEM(slots, native_key_slot(key));
}

PyObject *native_slot_mapping(PyObject *database, PyObject *key) {
    PyObject *keys = native_slot_item(database, key);
    return is_compact(keys) || IS(keys, table) ? keys : NULL;
}

/* Whether the key has no TTL or expires in the future. False if unsure. */
static bool surely_lives(PyObject *database, PyObject *key) {
    PyObject *expires = FIELD(database, database, expires);
    if (!IS(expires, expiry)) {
        return false;
    }
    if (is_zero(FIELD(expires, expiry, count))) {
        return true;
    }
    long long when_ms = 0;
    Timed timed = native_time_of(expires, text_of(key), PyObject_Hash(key), &when_ms);
    if (timed != TIME_SET) {
        return timed == TIME_NONE;
    }
    PyObject *keyspace = FIELD(database, database, keyspace);
    PyObject *clock = IS(keyspace, keyspace) ? FIELD(keyspace, keyspace, clock) : NULL;
    PyObject *now = IS(clock, clock) ? FIELD(clock, clock, now_ms) : NULL;
    return now != NULL && PyLong_CheckExact(now) && when_ms > PyLong_AsLongLong(now);
}

bool native_look_up(PyObject *database, PyObject *key, Entry *entry, bool *plain) {
    native_looks_up(database, key);
    const CompactDict *keys = native_compact_of(native_slot_item(database, key), key);
    bool is_there = keys != NULL && native_compact_find(keys, text_of(key), PyObject_Hash(key), entry);
    *plain = keys != NULL && (!is_there || surely_lives(database, key));
    return is_there;
}

/* Return the entry's value and record the access. */
static PyObject *used(PyObject *database, PyObject *key, const Entry *entry) {
    PyObject *value = native_value_of(entry);
    native_note(database, key, false);
    return value;
}

static PyObject *read_key(PyObject *self, PyObject *key, PyObject *original, bool is_use) {
    bool plain;
    Entry entry;
    bool is_there = native_look_up(self, key, &entry, &plain);
    PyObject *keyspace = FIELD(self, database, keyspace);
    if (!plain || !IS(keyspace, keyspace) || (!is_there && FIELD(keyspace, keyspace, on_miss) != Py_None)) {
        return native_apply(original, self, key, NULL);
    }
    if (!is_there) {
        if (native_add(&FIELD(keyspace, keyspace, misses), 1) < 0) {
            return NULL;
        }
        Py_RETURN_NONE;
    }
    if (native_add(&FIELD(keyspace, keyspace, hits), 1) < 0) {
        return NULL;
    }
    return is_use ? used(self, key, &entry) : native_value_of(&entry);
}

PyObject *database_lookup_read(PyObject *self, PyObject *key) {
    return read_key(self, key, ORIGINAL(database_lookup_read), true);
}

PyObject *database_lookup_notouch(PyObject *self, PyObject *key) {
    return read_key(self, key, ORIGINAL(database_lookup_notouch), false);
}

PyObject *database_lookup_write(PyObject *self, PyObject *key) {
    bool plain;
    Entry entry;
    bool is_there = native_look_up(self, key, &entry, &plain);
    if (!plain) {
        return native_apply(ORIGINAL(database_lookup_write), self, key, NULL);
    }
    if (!is_there) {
        Py_RETURN_NONE;
    }
    return used(self, key, &entry);
}

static bool has_keyspace(PyObject *database) {
    return IS(FIELD(database, database, keyspace), keyspace);
}

static bool nobody_listens(PyObject *database) {
    return FIELD(database, database, listener) == Py_None;
}

/* Count a change and notify the listener. `event` may be NULL. */
static int changed(PyObject *database, PyObject *key, bool created, PyObject *event) {
    if (native_add(&FIELD(FIELD(database, database, keyspace), keyspace, dirty), 1) < 0) {
        return -1;
    }
    native_note(database, key, true);
    if (nobody_listens(database)) {
        return 0;
    }
    PyObject *listener = Py_NewRef(FIELD(database, database, listener));
    PyObject *stack[] = {key, created ? Py_True : Py_False, event == NULL ? Py_None : event};
    PyObject *told = PyObject_Vectorcall(listener, stack, 3, NULL);
    Py_DECREF(listener);
    Py_XDECREF(told);
    return told == NULL ? -1 : 0;
}

PyObject *database_mark_modified(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 1 || count > 2) {
        PyErr_SetString(PyExc_TypeError, "modified(key, event)");
        return NULL;
    }
    if (!has_keyspace(self)) {
        return native_apply_all(ORIGINAL(database_mark_modified), self, args, count);
    }
    if (changed(self, args[0], false, count == 2 ? args[1] : NULL) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

/* Return the mapping to store a key in (borrowed), or NULL if the fast path does not apply. Empty hash slots share one
   mapping, so an empty slot gets its own first. */
static PyObject *mapping_for(PyObject *database, PyObject *key) {
    PyObject *keys = has_keyspace(database) ? native_slot_mapping(database, key) : NULL;
    if (!is_compact(keys)) {
        return keys;
    }
    if (((CompactDict *)keys)->size == 0) {
        keys = (PyObject *)native_compact_new(1);
        if (keys == NULL || PyList_SetItem(FIELD(database, database, slots), native_key_slot(key), keys) < 0) {
            PyErr_Clear();
            return NULL;
        }
    }
    return ((CompactDict *)keys)->size < constants.SLOT_DICT_MAX_ENTRIES ? keys : NULL;
}

/* Update the key count and notify the listener. `done` is the PUT_* result. */
static int stored(PyObject *database, PyObject *key, int done, PyObject *event) {
    bool failed = done == PUT_FAILED || (done == PUT_ADDED && native_add(&FIELD(database, database, size), 1) < 0);
    return failed ? -1 : changed(database, key, done == PUT_ADDED, event);
}

int native_put_packed(PyObject *database, PyObject *key, Text packed, long long changes) {
    Entry entry = {.key = text_of(key), .kind = HELD_PACKED, .text = packed};
    PyObject *keys = mapping_for(database, key);
    bool plain = keys != NULL;
    int done = plain ? native_mapping_store(keys, key, &entry, false, NULL, &plain) : PUT_SPARED;
    if (!plain) {
        return 0;
    }
    PyObject *keyspace = FIELD(database, database, keyspace);
    return stored(database, key, done, NULL) < 0 || native_add(&FIELD(keyspace, keyspace, dirty), changes - 1) < 0 ? -1 : 1;
}

/* Store a string or packed collection. Only strings are overwritten here, because other values may need lazy
   freeing. */
static PyObject *put(PyObject *self, PyObject *key, PyObject *value, PyObject *event) {
    bool is_simple = PyBytes_CheckExact(value) || PyUnicode_CheckExact(value);
    PyObject *keys = is_simple ? mapping_for(self, key) : NULL;
    bool plain = keys != NULL;
    int done = plain ? native_mapping_put(keys, key, value, true, NULL, &plain) : PUT_SPARED;
    if (!plain || done == PUT_SPARED) {
        PyObject *args[] = {key, value, event};
        return native_apply_all(ORIGINAL(database_put), self, args, event == NULL ? 2 : 3);
    }
    return stored(self, key, done, event) < 0 ? NULL : Py_NewRef(Py_None);
}

PyObject *database_put(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 2 || count > 3) {
        PyErr_SetString(PyExc_TypeError, "put(key, value, event)");
        return NULL;
    }
    return put(self, args[0], args[1], count == 3 ? args[2] : NULL);
}

PyObject *database_set(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "set(key, value)");
        return NULL;
    }
    PyObject *expires = FIELD(self, database, expires);
    bool none_expires = IS(expires, expiry) && is_zero(FIELD(expires, expiry, count));
    if (!IS(expires, expiry) || !(none_expires || nobody_listens(self))) {
        return native_apply(ORIGINAL(database_set), self, args[0], args[1]);
    }
    if (!none_expires && native_discard_time(expires, args[0]) < 0) {
        return NULL;
    }
    native_note(self, args[0], false);
    return put(self, args[0], args[1], NULL);
}

PyObject *database_delete(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 1 || count > 2) {
        PyErr_SetString(PyExc_TypeError, "delete(key, counted)");
        return NULL;
    }
    bool plain;
    Entry entry;
    bool is_there = native_look_up(self, args[0], &entry, &plain);
    if (plain && !is_there) {
        Py_RETURN_FALSE;
    }
    if (!plain || !native_is_string(&entry) || !nobody_listens(self) || !has_keyspace(self)) {
        return native_apply_all(ORIGINAL(database_delete), self, args, count);
    }
    PyObject *expires = FIELD(self, database, expires);
    if (native_delete(native_slot_mapping(self, args[0]), args[0]) < 0 || native_add(&FIELD(self, database, size), -1) < 0
        || (!is_zero(FIELD(expires, expiry, count)) && native_discard_time(expires, args[0]) < 0)
        || changed(self, args[0], false, NULL) < 0) {
        return NULL;
    }
    Py_RETURN_TRUE;
}

PyObject *database_mark_shrunk(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 2 || count > 3) {
        PyErr_SetString(PyExc_TypeError, "shrunk(key, collection, event)");
        return NULL;
    }
    if (native_mapping_size(native_collection_mapping(args[1])) <= 0 || !has_keyspace(self)) {
        return native_apply_all(ORIGINAL(database_mark_shrunk), self, args, count);
    }
    if (changed(self, args[0], false, count == 3 ? args[2] : NULL) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

PyMethodDef native_slot_functions[] = {
    {"key_slot", key_slot_function, METH_O, "key_slot(key) -> the hash slot of a key, 0 to 16383."},
    {NULL},
};

/* -- Loading */

/* Return a snapshot entry's database (borrowed) if it is a string or packed value without a TTL, else NULL. */
static PyObject *plain_home(PyObject *databases, PyObject *entry) {
    if (!PyTuple_CheckExact(entry) || PyTuple_GET_SIZE(entry) != 4 || PyTuple_GET_ITEM(entry, 3) != Py_None) {
        return NULL;
    }
    PyObject *value = PyTuple_GET_ITEM(entry, 2);
    Py_ssize_t index = PyLong_AsSsize_t(PyTuple_GET_ITEM(entry, 0));
    bool is_plain = (PyBytes_CheckExact(value) || PyUnicode_CheckExact(value)) && index >= 0 && index < PyList_GET_SIZE(databases);
    PyObject *database = is_plain ? PyList_GET_ITEM(databases, index) : NULL;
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

static PyObject *put_entries(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyList_CheckExact(args[0]) || !PyList_CheckExact(args[1])) {
        return PyErr_Format(PyExc_TypeError, "put_entries(databases, entries)");
    }
    PyObject *rest = PyList_New(0);
    for (Py_ssize_t i = 0; rest != NULL && i < PyList_GET_SIZE(args[1]); i++) {
        PyObject *entry = PyList_GET_ITEM(args[1], i), *database = plain_home(args[0], entry);
        if (database != NULL && i % PREFETCHED_KEYS == 0) {
            prefetch_entries(database, args[1], i);
        }
        bool is_new = false;
        PyObject *size = database == NULL ? NULL : Py_XNewRef(FIELD(database, database, size)), *done = NULL;
        if (size != NULL) {
            done = put(database, PyTuple_GET_ITEM(entry, 1), PyTuple_GET_ITEM(entry, 2), NULL);
            is_new = done != NULL && native_is_changed(FIELD(database, database, size), size);
        }
        if (PyErr_Occurred() || (!is_new && PyList_Append(rest, entry) < 0)) {
            Py_CLEAR(rest);
        }
        Py_XDECREF(size);
        Py_XDECREF(done);
    }
    return rest;
}

PyMethodDef native_keyspace_functions[] = {
    {"put_entries", (PyCFunction)(void (*)(void))put_entries, METH_FASTCALL,
     "put_entries(databases, entries) -> those entries of a snapshot that aren't plain, or whose key was there: the others "
     "have been stored."},
    {NULL},
};
