/* Loading snapshot entries (node/persistence/rdb/reader.py) and DUMP payloads.

   Strings and small collections are read here, directly into packed form if they have one (node/storage/types/packed.py).
   Python continues at the first entry that is unsupported, invalid or incomplete. */

#include "rdb.h"
#include <math.h>

#define SCORE_TEXT_MAX_BYTES 40
#define HEADER_MAX_BYTES 5

/* In the order of `packing_limits` (node/storage/types/base.py). */
enum {
    HASH_ENTRIES,
    HASH_VALUE,
    INTSET_ENTRIES,
    SET_ENTRIES,
    SET_VALUE,
    ZSET_ENTRIES,
    ZSET_VALUE,
    LIST_BYTES,
    LIST_ENTRIES,
    THRESHOLDS
};

typedef struct {
    uint32_t offset, size; /* offset and length in `body`; offset 0 marks a free cell */
} Name;

typedef struct {
    Input in, inner; /* the snapshot, and a listpack within it */
    Py_ssize_t threshold[THRESHOLDS];
    Output body;  /* the elements, as msgpack */
    Output names; /* a hash table that detects duplicate fields and members */
    size_t names_mask;
    Py_ssize_t count, longest, list_bytes;
    bool valid;
    bool is_redis; /* known not to be from Valkey, which numbers the newer types differently */
} Loader;

static Loader open_loader(PyObject *buffer, Py_ssize_t position, PyObject *thresholds) {
    const unsigned char *start = (const unsigned char *)PyBytes_AS_STRING(buffer);
    Loader loader = {.in = {.at = start + position, .end = start + PyBytes_GET_SIZE(buffer)}};
    for (Py_ssize_t i = 0; i < THRESHOLDS; i++) {
        loader.threshold[i] = PyLong_AsSsize_t(PyTuple_GET_ITEM(thresholds, i));
    }
    return loader;
}

static void close_loader(Loader *loader) {
    PyMem_RawFree(loader->in.string.data);
    PyMem_RawFree(loader->body.data);
    PyMem_RawFree(loader->names.data);
}

/* -- Elements */

static void add_string(Loader *loader, Slice string) {
    char *at = native_reserve(&loader->body, (size_t)string.size + HEADER_MAX_BYTES);
    if (at == NULL || string.size > INT32_MAX) {
        loader->valid = false;
        return;
    }
    unsigned char *data = native_put_packed_header((unsigned char *)at, (size_t)string.size, 0xA0, 31, 0xDA);
    memcpy(data, string.data, (size_t)string.size);
    loader->body.size = (size_t)((char *)data - loader->body.data) + (size_t)string.size;
    loader->longest = string.size > loader->longest ? string.size : loader->longest;
    loader->count++;
}

static uint64_t hash_slice(Slice string) {
    uint64_t hash = (uint64_t)string.size;
    for (Py_ssize_t i = 0; i < string.size; i += 8) {
        uint64_t word = 0;
        memcpy(&word, string.data + i, (size_t)(string.size - i < 8 ? string.size - i : 8));
        hash = (hash ^ word) * 0x9E3779B97F4A7C15u;
        hash ^= hash >> 32;
    }
    return hash * 0x9E3779B97F4A7C15u >> 32; /* so that the last bytes of a word reach the low bits too */
}

static void reset_names(Loader *loader, size_t count) {
    size_t capacity = 4;
    while (capacity < 2 * count) {
        capacity *= 2;
    }
    loader->names.size = 0;
    char *table = native_reserve(&loader->names, capacity * sizeof(Name));
    loader->valid = loader->valid && table != NULL;
    loader->names_mask = capacity - 1;
    if (table != NULL) {
        memset(table, 0, capacity * sizeof(Name));
    }
}

/* Add a field or member. A duplicate makes the value invalid. */
static void add_name(Loader *loader, Slice string) {
    add_string(loader, string);
    Name *table = (Name *)loader->names.data;
    if (!loader->valid) {
        return;
    }
    size_t at = hash_slice(string) & loader->names_mask;
    for (; table[at].offset != 0 && loader->valid; at = (at + 1) & loader->names_mask) {
        loader->valid = table[at].size != (uint32_t)string.size
            || memcmp(loader->body.data + table[at].offset, string.data, (size_t)string.size) != 0;
    }
    table[at] = (Name){(uint32_t)(loader->body.size - (size_t)string.size), (uint32_t)string.size};
}

static void add_score(Loader *loader, double score) {
    unsigned char bytes[SCORE_MAX_BYTES];
    loader->valid = loader->valid && !isnan(score);
    native_put(&loader->body, bytes, native_put_score(bytes, score));
}

static void add_score_text(Loader *loader, Slice string) {
    char copy[SCORE_TEXT_MAX_BYTES + 1] = "";
    char *end = copy;
    double score = 0;
    if (string.size > 0 && string.size <= SCORE_TEXT_MAX_BYTES) {
        memcpy(copy, string.data, (size_t)string.size);
        score = PyOS_string_to_double(copy, &end, NULL);
        PyErr_Clear();
    }
    loader->valid = loader->valid && end != copy && end == copy + string.size;
    add_score(loader, score);
}

/* Build the packed value: format byte, msgpack header, elements. Returns NULL if it cannot be packed. */
static PyObject *build_packed(Loader *loader, Py_ssize_t form, Py_ssize_t elements, unsigned small, unsigned large) {
    if (!loader->valid || loader->body.failed || loader->names.failed || elements == 0) {
        return NULL;
    }
    unsigned char header[HEADER_MAX_BYTES + 1] = {(unsigned char)form};
    size_t size =
        (size_t)(native_put_packed_header(header + 1, (size_t)elements, (unsigned char)small, 15, (unsigned char)large)
                 - header);
    PyObject *string = PyUnicode_New((Py_ssize_t)(size + loader->body.size), 255); /* the header is never ASCII */
    if (string != NULL) {
        memcpy(PyUnicode_1BYTE_DATA(string), header, size);
        memcpy(PyUnicode_1BYTE_DATA(string) + size, loader->body.data, loader->body.size);
    }
    return string;
}

/* -- Collections */

/* Reads the next string, either from the snapshot or from a listpack. */
typedef bool (*Next)(Input *in, Slice *string);

static PyObject *read_hash(Loader *loader, Next next, Input *in, size_t fields) {
    Slice string;
    if (fields > (size_t)loader->threshold[HASH_ENTRIES]) {
        return NULL;
    }
    reset_names(loader, fields);
    for (size_t i = 0; i < 2 * fields && loader->valid; i++) {
        if (!next(in, &string)) {
            return NULL;
        }
        (i % 2 == 0 ? add_name : add_string)(loader, string);
    }
    return loader->longest > loader->threshold[HASH_VALUE]
        ? NULL
        : build_packed(loader, constants.PACKED_HASH, (Py_ssize_t)fields, 0x80, 0xDE);
}

static PyObject *read_set(Loader *loader, Next next, Input *in, size_t members) {
    bool has_integers = true;
    long long number;
    Slice string;
    if (members > (size_t)loader->threshold[SET_ENTRIES]) {
        return NULL;
    }
    reset_names(loader, members);
    for (size_t i = 0; i < members && loader->valid; i++) {
        if (!next(in, &string)) {
            return NULL;
        }
        has_integers = has_integers && native_int64(string.data, string.size, &number);
        add_name(loader, string);
    }
    bool fits = !has_integers && loader->longest <= loader->threshold[SET_VALUE]; /* Python converts to an intset */
    return fits ? build_packed(loader, constants.PACKED_SET, (Py_ssize_t)members, 0x90, 0xDC) : NULL;
}

/* Read an intset, which must be sorted (Redis: intset.c). */
static PyObject *read_intset(Loader *loader, Slice blob) {
    uint32_t header[2] = {0, 0}; /* integer width and count */
    if (blob.size >= (Py_ssize_t)sizeof header) {
        memcpy(header, blob.data, sizeof header);
    }
    uint32_t width = header[0], members = header[1];
    if ((width != 2 && width != 4 && width != 8) || members > (size_t)loader->threshold[INTSET_ENTRIES]
        || (size_t)blob.size != sizeof header + (size_t)width * members) {
        return NULL;
    }
    Intset set = {(const unsigned char *)blob.data + sizeof header, members, width};
    for (size_t i = 1; i < members; i++) {
        loader->valid = loader->valid && intset_at(set, i - 1) < intset_at(set, i);
    }
    native_put(&loader->body, set.data, set.count * set.width);
    return build_packed(loader, constants.PACKED_INTSET, members, 0x90, 0xDC);
}

/* Whether the members in `body` are in the order that a packed sorted set requires. */
static bool is_ordered(const Output *body, size_t members) {
    PackedIter packed = {(unsigned char *)body->data, (unsigned char *)body->data + body->size, 2 * members};
    Scored last, next;
    bool is_valid = native_next_scored(&packed, &last);
    for (; is_valid && native_next_scored(&packed, &next); last = next) {
        is_valid = compare_scored(last, next) < 0;
    }
    return is_valid;
}

static PyObject *read_sorted_set(Loader *loader, Input *in, size_t members) {
    Slice string;
    if (members > (size_t)loader->threshold[ZSET_ENTRIES]) {
        return NULL;
    }
    reset_names(loader, members);
    for (size_t i = 0; i < members && loader->valid; i++) {
        if (!native_next_listpack_string(in, &string)) {
            return NULL;
        }
        add_name(loader, string);
        if (!native_next_listpack_string(in, &string)) {
            return NULL;
        }
        add_score_text(loader, string);
    }
    return members == 0 || loader->longest > loader->threshold[ZSET_VALUE] || !is_ordered(&loader->body, members)
        ? NULL
        : build_packed(loader, constants.PACKED_SORTED_SET, (Py_ssize_t)members, 0x80, 0xDE);
}

static void add_element(Loader *loader, Slice string) {
    add_string(loader, string);
    loader->list_bytes += string.size + (string.size < constants.LONG_MIN_BYTES ? 2 : 4);
}

static bool can_pack_list(const Loader *loader) {
    return loader->valid && loader->count <= constants.PACKED_MAX_ELEMENTS
        && loader->list_bytes <= constants.PACKED_MAX_LIST_BYTES;
}

static PyObject *read_list(Loader *loader, size_t nodes) {
    Slice string;
    loader->list_bytes = constants.HEADER_BYTES;
    for (size_t i = 0; i < nodes; i++) {
        uint64_t container;
        Py_ssize_t header_count, before = loader->count;
        if (!native_read_rdb_length(&loader->in, &container) || !native_read_rdb_string(&loader->in, &string)) {
            return NULL;
        }
        if (container != (uint64_t)constants.QUICKLIST_NODE_PACKED
            || !native_open_listpack(string, &loader->inner, &header_count)) {
            return NULL;
        }
        while (can_pack_list(loader) && native_next_listpack_string(&loader->inner, &string)) {
            add_element(loader, string);
        }
        if (!can_pack_list(loader) || loader->inner.at != loader->inner.end || header_count != loader->count - before) {
            return NULL;
        }
    }
    bool is_small =
        loader->list_bytes <= loader->threshold[LIST_BYTES] && loader->count <= loader->threshold[LIST_ENTRIES];
    return loader->count == 0 ? NULL
                              : build_packed(loader, is_small ? constants.PACKED_LIST : constants.PACKED_QUICKLIST,
                                             loader->count, 0x90, 0xDC);
}

/* Read a collection that is stored as one listpack. */
static PyObject *read_listpack(Loader *loader, Py_ssize_t type) {
    Slice blob;
    Py_ssize_t header_count;
    if (!native_read_rdb_string(&loader->in, &blob) || !native_open_listpack(blob, &loader->inner, &header_count)
        || header_count == LISTPACK_COUNT_UNKNOWN || (header_count % 2 != 0 && type != constants.TYPE_SET_LISTPACK)) {
        return NULL;
    }
    Input *in = &loader->inner;
    PyObject *value = type == constants.TYPE_HASH_LISTPACK
        ? read_hash(loader, native_next_listpack_string, in, (size_t)header_count / 2)
        : type == constants.TYPE_ZSET_LISTPACK
        ? read_sorted_set(loader, in, (size_t)header_count / 2)
        : read_set(loader, native_next_listpack_string, in, (size_t)header_count);
    if (value != NULL && in->at != in->end) {
        Py_CLEAR(value);
    }
    return value;
}

/* Returns NULL, possibly with an exception set, if Python must read the value. */
static PyObject *read_value(Loader *loader, Py_ssize_t type) {
    Slice string;
    uint64_t count;
    if (type == constants.TYPE_STRING) {
        return native_read_rdb_string(&loader->in, &string) ? PyBytes_FromStringAndSize(string.data, string.size)
                                                            : NULL;
    }
    bool has_idmp =
        loader->is_redis && (type == constants.TYPE_STREAM_LISTPACKS_4 || type == constants.TYPE_STREAM_LISTPACKS_5);
    if (has_idmp || type == constants.TYPE_STREAM_LISTPACKS_2 || type == constants.TYPE_STREAM_LISTPACKS_3) {
        return native_read_stream(&loader->in, has_idmp);
    }
    loader->body.size = 0;
    loader->count = loader->longest = 0;
    loader->valid = true;
    if (type == constants.TYPE_SET_INTSET) {
        return native_read_rdb_string(&loader->in, &string) ? read_intset(loader, string) : NULL;
    }
    if (type == constants.TYPE_HASH_LISTPACK || type == constants.TYPE_ZSET_LISTPACK
        || type == constants.TYPE_SET_LISTPACK) {
        return read_listpack(loader, type);
    }
    if (type != constants.TYPE_HASH && type != constants.TYPE_SET && type != constants.TYPE_LIST_QUICKLIST_2) {
        return NULL;
    }
    return !native_read_rdb_length(&loader->in, &count) ? NULL
        : type == constants.TYPE_HASH                   ? read_hash(loader, native_read_rdb_string, &loader->in, count)
        : type == constants.TYPE_SET                    ? read_set(loader, native_read_rdb_string, &loader->in, count)
                                                        : read_list(loader, count);
}

PyObject *native_rdb_value(PyObject *module, PyObject *args) {
    PyObject *body, *thresholds;
    if (!PyArg_ParseTuple(args, "SO!", &body, &PyTuple_Type, &thresholds) || Py_SIZE(body) == 0
        || Py_SIZE(thresholds) != THRESHOLDS || constants.OPCODE_EXPIRETIME_MS == 0) {
        return PyErr_Format(PyExc_TypeError, "expected rdb_value(body, thresholds), after bind()");
    }
    Loader loader = open_loader(body, 1, thresholds);
    PyObject *value = PyErr_Occurred() ? NULL : read_value(&loader, loader.in.at[-1]);
    if (loader.in.at != loader.in.end) {
        Py_CLEAR(value);
    }
    close_loader(&loader);
    return value != NULL || PyErr_Occurred() ? value : Py_NewRef(Py_None);
}

/* -- Entries */

/* Consume an opcode between entries. Returns false if Python must handle it. */
static bool read_opcode(Loader *loader, PyObject **expiry_ms) {
    Input *in = &loader->in;
    Py_ssize_t opcode = *in->at;
    if (opcode == constants.OPCODE_EXPIRETIME_MS && in->end - in->at > 8) {
        long long when_ms;
        memcpy(&when_ms, in->at + 1, sizeof when_ms);
        PyObject *number = PyLong_FromLongLong(when_ms);
        if (number == NULL) {
            return false;
        }
        store(expiry_ms, number);
        in->at += 1 + sizeof when_ms;
        return true;
    }
    return false;
}

/* Read one entry. Returns false, with the position unchanged, if Python must continue. */
static bool read_entry(Loader *loader, PyObject *self, PyObject *entries) {
    const unsigned char *start = loader->in.at;
    PyObject **expiry_ms = &FIELD(self, snapshot_reader, _expiry_ms);
    Py_ssize_t type = *loader->in.at++;
    Slice string;
    PyObject *key =
        native_read_rdb_string(&loader->in, &string) ? PyBytes_FromStringAndSize(string.data, string.size) : NULL;
    PyObject *value = key == NULL ? NULL : read_value(loader, type);
    PyObject *entry =
        value == NULL ? NULL : PyTuple_Pack(4, FIELD(self, snapshot_reader, _database), key, value, *expiry_ms);
    bool done = entry != NULL && PyList_Append(entries, entry) == 0;
    Py_XDECREF(entry);
    Py_XDECREF(value);
    Py_XDECREF(key);
    if (done) {
        store(expiry_ms, Py_NewRef(Py_None));
    } else {
        loader->in.at = start;
    }
    return done;
}

PyObject *snapshot_reader__read_entries(PyObject *self, PyObject *entries) {
    PyObject *buffer = Py_XNewRef(FIELD(self, snapshot_reader, _buffer)),
             *thresholds = FIELD(self, snapshot_reader, _thresholds);
    Py_ssize_t position = PyLong_AsSsize_t(FIELD(self, snapshot_reader, _position));
    Loader loader = open_loader(buffer, position, thresholds);
    loader.is_redis = FIELD(self, snapshot_reader, _is_valkey) == Py_False;
    const unsigned char *start = (const unsigned char *)PyBytes_AS_STRING(buffer);
    while (loader.in.at < loader.in.end && !PyErr_Occurred()) {
        bool is_opcode = *loader.in.at >= constants.OPCODE_SLOT_INFO;
        if (is_opcode ? !read_opcode(&loader, &FIELD(self, snapshot_reader, _expiry_ms))
                      : !read_entry(&loader, self, entries)) {
            break;
        }
    }
    position = loader.in.at - start;
    close_loader(&loader);
    Py_DECREF(buffer);
    if (PyErr_Occurred() || native_store_number(&FIELD(self, snapshot_reader, _position), position) < 0) {
        return NULL;
    }
    return native_fallback(ORIGINAL(snapshot_reader__read_entries), self, entries, NULL);
}
