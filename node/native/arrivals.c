/* Loading snapshot entries (node/persistence/rdb/reader.py).

   Strings and small collections are read here, the latter directly into packed form (node/values/packed.py). Python
   continues at the first entry that is unsupported, invalid or incomplete. */

#include "rdb.h"
#include <math.h>

#define SCORE_TEXT_MAX_BYTES 40
#define HEADER_MAX_BYTES 5

/* In the order of the reader's tuple of encoding thresholds. */
enum { HASH_ENTRIES, HASH_VALUE, INTSET_ENTRIES, SET_ENTRIES, SET_VALUE, ZSET_ENTRIES, ZSET_VALUE, LIST_BYTES, LIST_ENTRIES, THRESHOLDS };

typedef struct {
    uint32_t place, size; /* offset and length in `body`; offset 0 marks a free cell */
} Name;

typedef struct {
    Input in, inner;       /* the snapshot, and a listpack within it */
    Py_ssize_t threshold[THRESHOLDS];
    Output body;           /* the elements, as msgpack */
    Output names;          /* a hash table that detects duplicate fields and members */
    size_t names_mask;
    Py_ssize_t count, longest, list_bytes;
    bool valid;
} Arrival;

/* -- Elements */

static void add_text(Arrival *arrival, Text text) {
    char *at = native_room(&arrival->body, (size_t)text.size + HEADER_MAX_BYTES);
    if (at == NULL || text.size > INT32_MAX) {
        arrival->valid = false;
        return;
    }
    unsigned char *data = native_put_packed_header((unsigned char *)at, (size_t)text.size, 0xA0, 31, 0xDA);
    memcpy(data, text.data, (size_t)text.size);
    arrival->body.size = (size_t)((char *)data - arrival->body.data) + (size_t)text.size;
    arrival->longest = text.size > arrival->longest ? text.size : arrival->longest;
    arrival->count++;
}

static uint64_t mixed(Text text) {
    uint64_t hash = (uint64_t)text.size;
    for (Py_ssize_t i = 0; i < text.size; i += 8) {
        uint64_t word = 0;
        memcpy(&word, text.data + i, (size_t)(text.size - i < 8 ? text.size - i : 8));
        hash = (hash ^ word) * 0x9E3779B97F4A7C15u;
        hash ^= hash >> 32;
    }
    return hash;
}

static void expect_names(Arrival *arrival, size_t count) {
    size_t room = 4;
    while (room < 2 * count) {
        room *= 2;
    }
    arrival->names.size = 0;
    char *table = native_room(&arrival->names, room * sizeof(Name));
    arrival->valid = arrival->valid && table != NULL;
    arrival->names_mask = room - 1;
    if (table != NULL) {
        memset(table, 0, room * sizeof(Name));
    }
}

/* Add a field or member. A duplicate makes the value invalid. */
static void add_name(Arrival *arrival, Text text) {
    add_text(arrival, text);
    Name *table = (Name *)arrival->names.data;
    if (!arrival->valid) {
        return;
    }
    size_t at = mixed(text) & arrival->names_mask;
    for (; table[at].place != 0 && arrival->valid; at = (at + 1) & arrival->names_mask) {
        arrival->valid = table[at].size != (uint32_t)text.size
            || memcmp(arrival->body.data + table[at].place, text.data, (size_t)text.size) != 0;
    }
    table[at] = (Name){(uint32_t)(arrival->body.size - (size_t)text.size), (uint32_t)text.size};
}

static void add_score(Arrival *arrival, double score) {
    unsigned char bytes[9] = {0xCB};
    uint64_t bits;
    score += 0.0; /* a listpack has no negative zero */
    memcpy(&bits, &score, sizeof bits);
    for (int i = 0; i < 8; i++) {
        bytes[i + 1] = (unsigned char)(bits >> (56 - 8 * i));
    }
    arrival->valid = arrival->valid && !isnan(score);
    native_put(&arrival->body, bytes, sizeof bytes);
}

static void add_score_text(Arrival *arrival, Text text) {
    char copy[SCORE_TEXT_MAX_BYTES + 1] = "";
    char *end = copy;
    double score = 0;
    if (text.size > 0 && text.size <= SCORE_TEXT_MAX_BYTES) {
        memcpy(copy, text.data, (size_t)text.size);
        score = PyOS_string_to_double(copy, &end, NULL);
        PyErr_Clear();
    }
    arrival->valid = arrival->valid && end != copy && end == copy + text.size;
    add_score(arrival, score);
}

/* Build the packed value: format byte, msgpack header, elements. Returns NULL if it cannot be packed. */
static PyObject *packed(Arrival *arrival, Py_ssize_t form, Py_ssize_t elements, unsigned small, unsigned large) {
    if (!arrival->valid || arrival->body.failed || arrival->names.failed || elements == 0) {
        return NULL;
    }
    unsigned char header[HEADER_MAX_BYTES + 1] = {(unsigned char)form};
    size_t size = (size_t)(native_put_packed_header(header + 1, (size_t)elements, (unsigned char)small, 15, (unsigned char)large) - header);
    PyObject *text = PyUnicode_New((Py_ssize_t)(size + arrival->body.size), 255); /* the header is never ASCII */
    if (text != NULL) {
        memcpy(PyUnicode_1BYTE_DATA(text), header, size);
        memcpy(PyUnicode_1BYTE_DATA(text) + size, arrival->body.data, arrival->body.size);
    }
    return text;
}

/* -- Collections */

/* Reads the next string, either from the snapshot or from a listpack. */
typedef bool (*Next)(Input *in, Text *text);

static PyObject *read_hash(Arrival *arrival, Next next, Input *in, size_t fields) {
    Text text;
    if (fields > (size_t)arrival->threshold[HASH_ENTRIES]) {
        return NULL;
    }
    expect_names(arrival, fields);
    for (size_t i = 0; i < 2 * fields && arrival->valid; i++) {
        if (!next(in, &text)) {
            return NULL;
        }
        (i % 2 == 0 ? add_name : add_text)(arrival, text);
    }
    return arrival->longest > arrival->threshold[HASH_VALUE] ? NULL : packed(arrival, constants.PACKED_HASH, (Py_ssize_t)fields, 0x80, 0xDE);
}

static PyObject *read_set(Arrival *arrival, Next next, Input *in, size_t members) {
    bool has_integers = true;
    long long number;
    Text text;
    if (members > (size_t)arrival->threshold[INTSET_ENTRIES] && members > (size_t)arrival->threshold[SET_ENTRIES]) {
        return NULL;
    }
    expect_names(arrival, members);
    for (size_t i = 0; i < members && arrival->valid; i++) {
        if (!next(in, &text)) {
            return NULL;
        }
        has_integers = has_integers && native_int64(text.data, text.size, &number);
        add_name(arrival, text);
    }
    bool fits = has_integers ? members <= (size_t)arrival->threshold[INTSET_ENTRIES]
        : members <= (size_t)arrival->threshold[SET_ENTRIES] && arrival->longest <= arrival->threshold[SET_VALUE];
    return !fits ? NULL : packed(arrival, has_integers ? constants.PACKED_INTSET : constants.PACKED_SET, (Py_ssize_t)members, 0x90, 0xDC);
}

/* Read an intset, which must be sorted (Redis: intset.c). */
static PyObject *read_integers(Arrival *arrival, Text blob) {
    uint32_t header[2] = {0, 0}; /* integer width and count */
    long long last = 0;
    if (blob.size >= (Py_ssize_t)sizeof header) {
        memcpy(header, blob.data, sizeof header);
    }
    uint32_t width = header[0], members = header[1];
    if ((width != 2 && width != 4 && width != 8) || members > (size_t)arrival->threshold[INTSET_ENTRIES]
        || (size_t)blob.size != sizeof header + (size_t)width * members) {
        return NULL;
    }
    const char *at = blob.data + sizeof header;
    for (uint32_t i = 0; i < members; i++, at += width) {
        int64_t number = at[width - 1] < 0 ? -1 : 0;
        memcpy(&number, at, width);
        arrival->valid = arrival->valid && (i == 0 || number > last);
        last = number;
        add_text(arrival, native_digits_of(&arrival->inner, number));
    }
    return packed(arrival, constants.PACKED_INTSET, members, 0x90, 0xDC);
}

/* Scores are strings in a listpack, and binary doubles otherwise. */
static PyObject *read_sorted_set(Arrival *arrival, Next next, Input *in, size_t members, bool has_texts) {
    Py_ssize_t longest = 0;
    Text text;
    if (members > (size_t)arrival->threshold[ZSET_ENTRIES]) {
        return NULL;
    }
    expect_names(arrival, members);
    for (size_t i = 0; i < members && arrival->valid; i++) {
        if (!next(in, &text)) {
            return NULL;
        }
        add_name(arrival, text);
        longest = arrival->longest;
        double score;
        if (has_texts ? !next(in, &text) : in->end - in->at < (Py_ssize_t)sizeof score) {
            return NULL;
        }
        if (has_texts) {
            add_score_text(arrival, text);
        } else {
            memcpy(&score, in->at, sizeof score);
            in->at += sizeof score;
            add_score(arrival, score);
        }
    }
    return longest > arrival->threshold[ZSET_VALUE] ? NULL : packed(arrival, constants.PACKED_SORTED_SET, (Py_ssize_t)members, 0x80, 0xDE);
}

/* Append an integer in its shortest msgpack encoding. */
static void add_number(Output *body, uint32_t number) {
    int width = number < 128 ? 0 : number <= UINT8_MAX ? 1 : number <= UINT16_MAX ? 2 : 4;
    unsigned char bytes[5] = {(unsigned char)(width == 0 ? number : width == 1 ? 0xCC : width == 2 ? 0xCD : 0xCE)};
    for (int i = 0; i < width; i++) {
        bytes[i + 1] = (unsigned char)(number >> (8 * (width - 1 - i)));
    }
    native_put(body, bytes, 1 + (size_t)width);
}

static void add_element(Arrival *arrival, Text text) {
    add_text(arrival, text);
    arrival->list_bytes += text.size + (text.size < constants.LONG_MIN_BYTES ? 2 : 4);
}

static bool fits_a_list(const Arrival *arrival) {
    return arrival->valid && arrival->count <= constants.PACKED_MAX_ELEMENTS && arrival->list_bytes <= constants.PACKED_MAX_LIST_BYTES;
}

static PyObject *read_list(Arrival *arrival, size_t nodes) {
    Text text;
    arrival->list_bytes = constants.HEADER_BYTES;
    for (size_t i = 0; i < nodes; i++) {
        uint64_t container;
        Py_ssize_t told, before = arrival->count;
        if (!native_read_rdb_length(&arrival->in, &container) || !native_read_rdb_text(&arrival->in, &text)) {
            return NULL;
        }
        if (container != (uint64_t)constants.QUICKLIST_NODE_PACKED || !native_open_listpack(text, &arrival->inner, &told)) {
            return NULL;
        }
        while (fits_a_list(arrival) && native_next_of_listpack(&arrival->inner, &text)) {
            add_element(arrival, text);
        }
        if (!fits_a_list(arrival) || arrival->inner.at != arrival->inner.end || told != arrival->count - before) {
            return NULL;
        }
    }
    bool is_small = arrival->list_bytes <= arrival->threshold[LIST_BYTES] && arrival->count <= arrival->threshold[LIST_ENTRIES];
    add_number(&arrival->body, (uint32_t)arrival->list_bytes);
    return arrival->count == 0 ? NULL
        : packed(arrival, is_small ? constants.PACKED_LIST : constants.PACKED_QUICKLIST, arrival->count + 1, 0x90, 0xDC);
}

/* Read a collection that is stored as one listpack. */
static PyObject *read_small(Arrival *arrival, Py_ssize_t type) {
    Text blob;
    Py_ssize_t told;
    if (!native_read_rdb_text(&arrival->in, &blob) || !native_open_listpack(blob, &arrival->inner, &told)
        || told == LISTPACK_COUNT_UNKNOWN || (told % 2 != 0 && type != constants.TYPE_SET_LISTPACK)) {
        return NULL;
    }
    Input *in = &arrival->inner;
    PyObject *value = type == constants.TYPE_HASH_LISTPACK ? read_hash(arrival, native_next_of_listpack, in, (size_t)told / 2)
        : type == constants.TYPE_ZSET_LISTPACK ? read_sorted_set(arrival, native_next_of_listpack, in, (size_t)told / 2, true)
        : read_set(arrival, native_next_of_listpack, in, (size_t)told);
    if (value != NULL && in->at != in->end) {
        Py_CLEAR(value);
    }
    return value;
}

/* Returns NULL, possibly with an exception set, if Python must read the value. */
static PyObject *read_value(Arrival *arrival, Py_ssize_t type) {
    Text text;
    uint64_t count;
    if (type == constants.TYPE_STRING) {
        return native_read_rdb_text(&arrival->in, &text) ? PyBytes_FromStringAndSize(text.data, text.size) : NULL;
    }
    arrival->body.size = 0;
    arrival->count = arrival->longest = 0;
    arrival->valid = true;
    if (type == constants.TYPE_SET_INTSET) {
        return native_read_rdb_text(&arrival->in, &text) ? read_integers(arrival, text) : NULL;
    }
    if (type == constants.TYPE_HASH_LISTPACK || type == constants.TYPE_ZSET_LISTPACK || type == constants.TYPE_SET_LISTPACK) {
        return read_small(arrival, type);
    }
    if (type != constants.TYPE_HASH && type != constants.TYPE_SET && type != constants.TYPE_ZSET_2
        && type != constants.TYPE_LIST_QUICKLIST_2) {
        return NULL;
    }
    return !native_read_rdb_length(&arrival->in, &count) ? NULL
        : type == constants.TYPE_HASH ? read_hash(arrival, native_read_rdb_text, &arrival->in, count)
        : type == constants.TYPE_SET ? read_set(arrival, native_read_rdb_text, &arrival->in, count)
        : type == constants.TYPE_ZSET_2 ? read_sorted_set(arrival, native_read_rdb_text, &arrival->in, count, false)
        : read_list(arrival, count);
}

/* -- Entries */

/* Consume an opcode between entries. Returns false if Python must handle it. */
static bool pass_opcode(Arrival *arrival, PyObject **expiry_ms) {
    Input *in = &arrival->in;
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
    int lengths = opcode == constants.OPCODE_SLOT_INFO ? 3 : opcode == constants.OPCODE_RESIZEDB ? 2 : 0;
    const unsigned char *start = in->at++;
    uint64_t length;
    bool passed = lengths > 0;
    for (int i = 0; passed && i < lengths; i++) {
        passed = native_read_rdb_length(in, &length);
    }
    in->at = passed ? in->at : start;
    return passed;
}

/* Read one entry. Returns false, with the position unchanged, if Python must continue. */
static bool read_entry(Arrival *arrival, PyObject *self, PyObject *entries) {
    const unsigned char *start = arrival->in.at;
    PyObject **expiry_ms = &FIELD(self, snapshot_reader, _expiry_ms);
    Py_ssize_t type = *arrival->in.at++;
    Text text;
    PyObject *key = native_read_rdb_text(&arrival->in, &text) ? PyBytes_FromStringAndSize(text.data, text.size) : NULL;
    PyObject *value = key == NULL ? NULL : read_value(arrival, type);
    PyObject *entry = value == NULL ? NULL : PyTuple_Pack(4, FIELD(self, snapshot_reader, _database), key, value, *expiry_ms);
    bool done = entry != NULL && PyList_Append(entries, entry) == 0;
    Py_XDECREF(entry);
    Py_XDECREF(value);
    Py_XDECREF(key);
    if (done) {
        store(expiry_ms, Py_NewRef(Py_None));
    } else {
        arrival->in.at = start;
    }
    return done;
}

PyObject *snapshot_reader__read_entries(PyObject *self, PyObject *entries) {
    PyObject *buffer = Py_XNewRef(FIELD(self, snapshot_reader, _buffer)), *thresholds = FIELD(self, snapshot_reader, _thresholds);
    Py_ssize_t position = PyLong_AsSsize_t(FIELD(self, snapshot_reader, _position));
    Arrival arrival = {0};
    for (Py_ssize_t i = 0; i < THRESHOLDS; i++) {
        arrival.threshold[i] = PyLong_AsSsize_t(PyTuple_GET_ITEM(thresholds, i));
    }
    const unsigned char *start = (const unsigned char *)PyBytes_AS_STRING(buffer);
    arrival.in = (Input){.at = start + position, .end = start + PyBytes_GET_SIZE(buffer)};
    while (arrival.in.at < arrival.in.end && !PyErr_Occurred()) {
        bool is_opcode = *arrival.in.at >= constants.OPCODE_SLOT_INFO;
        if (is_opcode ? !pass_opcode(&arrival, &FIELD(self, snapshot_reader, _expiry_ms)) : !read_entry(&arrival, self, entries)) {
            break;
        }
    }
    position = arrival.in.at - start;
    PyMem_RawFree(arrival.in.text.data);
    PyMem_RawFree(arrival.body.data);
    PyMem_RawFree(arrival.names.data);
    Py_DECREF(buffer);
    if (PyErr_Occurred() || native_store_number(&FIELD(self, snapshot_reader, _position), position) < 0) {
        return NULL;
    }
    return native_apply(ORIGINAL(snapshot_reader__read_entries), self, entries, NULL);
}
