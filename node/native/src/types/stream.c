/* Stream IDs, replies, and conversion of blocks to and from Redis's listpacks (node/storage/types/stream/).

   The block decoder returns None for unusual or invalid input, and Python then handles it or reports the error. */

#include "../rdb/rdb.h"

#define AS_BYTES(number, bytes) _PyLong_AsByteArray((PyLongObject *)(number), bytes, ID_BYTES, 1, 0, 1)
#define ID_BYTES 16
#define ID_MAX_CHARS 127
#define DIGITS_MAX 20
#define ID_TEXT_MAX_BYTES (2 * DIGITS_MAX + 1)
#define INTEGERS_MAX_BYTES 64              /* five integers of 9 bytes, each with a back length */
#define SAME_FIELDS 2
#define DELETED 1

typedef struct {
    uint64_t sequence, ms;
} Id; /* laid out as a little-endian integer */

static bool read_id(PyObject *number, Id *id) {
    if (!PyLong_Check(number)) {
        PyErr_SetString(PyExc_TypeError, "stream ID must be an int");
        return false;
    }
    return AS_BYTES(number, (unsigned char *)id) == 0;
}

static PyObject *new_id(uint64_t ms, uint64_t sequence) {
    return _PyLong_FromByteArray((unsigned char *)&(Id){sequence, ms}, ID_BYTES, 1, 0);
}

static char *put_digits(char *at, uint64_t number) {
    char digits[DIGITS_MAX];
    char *p = digits + sizeof digits;
    do {
        *--p = (char)('0' + number % 10);
        number /= 10;
    } while (number);
    size_t count = (size_t)(digits + sizeof digits - p);
    memcpy(at, p, count);
    return at + count;
}

static char *put_id(char *at, const Id *id) {
    at = put_digits(at, id->ms);
    *at++ = '-';
    return put_digits(at, id->sequence);
}

static PyObject *stream_id_text(PyObject *module, PyObject *number) {
    Id id;
    char string[ID_TEXT_MAX_BYTES];
    return read_id(number, &id) ? PyBytes_FromStringAndSize(string, put_id(string, &id) - string) : NULL;
}

/* Parse optional spaces, an optional plus sign and a decimal number that fits in 64 bits, and advance. */
static bool take_digits(const char **at, const char *end, uint64_t *number) {
    while (*at < end && Py_ISSPACE(**at)) {
        ++*at;
    }
    const char *start = *at += *at < end && **at == '+';
    for (*number = 0; *at < end && **at >= '0' && **at <= '9'; ++*at) {
        if (__builtin_mul_overflow(*number, 10, number) || __builtin_add_overflow(*number, **at - '0', number)) {
            return false;
        }
    }
    return *at > start;
}

static PyObject *stream_id(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count < 1 || count > 2 || !PyBytes_CheckExact(args[0])) {
        return PyErr_Format(PyExc_TypeError, "expected stream_id(string, missing_sequence)");
    }
    const char *at = PyBytes_AS_STRING(args[0]), *end = at + PyBytes_GET_SIZE(args[0]);
    Id id;
    if (end - at > ID_MAX_CHARS || !take_digits(&at, end, &id.ms)) {
        return Py_NewRef(Py_None);
    }
    if (at == end) {
        id.sequence = count == 1 ? 0 : PyLong_AsUnsignedLongLong(args[1]);
        return PyErr_Occurred() ? NULL : new_id(id.ms, id.sequence);
    }
    at++;
    bool is_valid = at[-1] == '-' && take_digits(&at, end, &id.sequence) && at == end;
    return is_valid ? new_id(id.ms, id.sequence) : Py_NewRef(Py_None);
}

/* -- Replies */

static char *put_bulk(char *at, const char *string, Py_ssize_t size) {
    at += native_put_number(at, '$', size);
    memcpy(at, string, (size_t)size);
    memcpy(at + size, "\r\n", 2);
    return at + size + 2;
}

/* Check that `ids` and `entries` are lists of equal length, the latter of tuples of bytes. Returns the total string
   size. */
static Py_ssize_t data_bytes(PyObject *ids, PyObject *entries, Py_ssize_t *elements) {
    Py_ssize_t total = 0;
    *elements = 0;
    bool fits =
        PyList_CheckExact(ids) && PyList_CheckExact(entries) && PyList_GET_SIZE(ids) == PyList_GET_SIZE(entries);
    for (Py_ssize_t i = 0; fits && i < PyList_GET_SIZE(entries); i++) {
        PyObject *entry = PyList_GET_ITEM(entries, i);
        fits = PyTuple_CheckExact(entry) && PyTuple_GET_SIZE(entry) % 2 == 0;
        for (Py_ssize_t j = 0; fits && j < PyTuple_GET_SIZE(entry); j++) {
            PyObject *string = PyTuple_GET_ITEM(entry, j);
            fits = PyBytes_CheckExact(string);
            total += fits ? PyBytes_GET_SIZE(string) : 0;
        }
        *elements += fits ? PyTuple_GET_SIZE(entry) : 0;
    }
    if (!fits) {
        PyErr_SetString(PyExc_TypeError, "expected equally long lists of IDs and of tuples of bytes");
        return -1;
    }
    return total;
}

static PyObject *stream_reply(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t elements;
    Py_ssize_t size = count == 2 ? data_bytes(args[0], args[1], &elements) : -1;
    if (size < 0) {
        return PyErr_Occurred() ? NULL : PyErr_Format(PyExc_TypeError, "expected stream_reply(ids, entries)");
    }
    if (native_admit_reply(size) < 0) {
        return NULL;
    }
    Py_ssize_t entries = PyList_GET_SIZE(args[0]);
    size += elements * (NUMBER_MAX_BYTES + 2) + entries * (4 + 2 * NUMBER_MAX_BYTES + ID_TEXT_MAX_BYTES + 2);
    PyObject *reply = PyBytes_FromStringAndSize(NULL, NUMBER_MAX_BYTES + size);
    if (reply == NULL) {
        return NULL;
    }
    char *at = PyBytes_AS_STRING(reply);
    at += native_put_number(at, '*', entries);
    for (Py_ssize_t i = 0; i < entries; i++) {
        Id id;
        char string[ID_TEXT_MAX_BYTES];
        if (!read_id(PyList_GET_ITEM(args[0], i), &id)) {
            Py_DECREF(reply);
            return NULL;
        }
        memcpy(at, "*2\r\n", 4);
        at = put_bulk(at + 4, string, put_id(string, &id) - string);
        PyObject *entry = PyList_GET_ITEM(args[1], i);
        at += native_put_number(at, '*', PyTuple_GET_SIZE(entry));
        for (Py_ssize_t j = 0; j < PyTuple_GET_SIZE(entry); j++) {
            PyObject *element = PyTuple_GET_ITEM(entry, j);
            at = put_bulk(at, PyBytes_AS_STRING(element), PyBytes_GET_SIZE(element));
        }
    }
    return _PyBytes_Resize(&reply, at - PyBytes_AS_STRING(reply)) < 0 ? NULL : reply;
}

/* -- Listpacks */

static bool has_fields(PyObject *entry, PyObject *fields) {
    Py_ssize_t width = PyTuple_GET_SIZE(fields);
    bool same = PyTuple_GET_SIZE(entry) == 2 * width;
    for (Py_ssize_t i = 0; same && i < width; i++) {
        PyObject *one = PyTuple_GET_ITEM(entry, 2 * i), *other = PyTuple_GET_ITEM(fields, i);
        same = one == other
            || (PyBytes_CheckExact(other) && PyBytes_GET_SIZE(one) == PyBytes_GET_SIZE(other)
                && memcmp(PyBytes_AS_STRING(one), PyBytes_AS_STRING(other), (size_t)PyBytes_GET_SIZE(one)) == 0);
    }
    return same;
}

static PyObject *stream_encoded(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t strings;
    Id block, id;
    Py_ssize_t size = count == 4 && PyTuple_CheckExact(args[1]) ? data_bytes(args[2], args[3], &strings) : -1;
    if (size < 0 || !read_id(args[0], &block)) {
        return PyErr_Occurred()
            ? NULL
            : PyErr_Format(PyExc_TypeError, "expected stream_encoded(block_id, fields, ids, entries)");
    }
    Py_ssize_t entries = PyList_GET_SIZE(args[2]), fields = PyTuple_GET_SIZE(args[1]), elements = fields + 4;
    for (Py_ssize_t i = 0; i < fields; i++) {
        size += PyBytes_Size(PyTuple_GET_ITEM(args[1], i));
    }
    size += (strings + fields) * LISTPACK_ELEMENT_MAX_BYTES + (entries + 1) * INTEGERS_MAX_BYTES;
    unsigned char *buffer = PyErr_Occurred() ? NULL : PyMem_Malloc((size_t)size);
    if (buffer == NULL) {
        return PyErr_Occurred() ? NULL : PyErr_NoMemory();
    }
    unsigned char *at = native_put_listpack_integer(buffer + LISTPACK_HEADER_BYTES, entries);
    at = native_put_listpack_integer(native_put_listpack_integer(at, 0), fields);
    for (Py_ssize_t i = 0; i < fields; i++) {
        at = native_put_listpack_string(at, slice_of(PyTuple_GET_ITEM(args[1], i)));
    }
    at = native_put_listpack_integer(at, 0);
    for (Py_ssize_t i = 0; i < entries; i++) {
        PyObject *entry = PyList_GET_ITEM(args[3], i);
        if (!read_id(PyList_GET_ITEM(args[2], i), &id)) {
            PyMem_Free(buffer);
            return NULL;
        }
        bool same = has_fields(entry, args[1]);
        Py_ssize_t width = PyTuple_GET_SIZE(entry) / 2;
        at = native_put_listpack_integer(at, same ? SAME_FIELDS : 0);
        at = native_put_listpack_integer(at, (int64_t)(id.ms - block.ms));
        at = native_put_listpack_integer(at, (int64_t)(id.sequence - block.sequence));
        if (!same) {
            at = native_put_listpack_integer(at, width);
        }
        for (Py_ssize_t j = same; j < 2 * width; j += same ? 2 : 1) {
            PyObject *string = PyTuple_GET_ITEM(entry, j);
            at = native_put_listpack_string(at, (Slice){PyBytes_AS_STRING(string), PyBytes_GET_SIZE(string)});
        }
        Py_ssize_t entry_elements = same ? width + 3 : 2 * width + 4;
        at = native_put_listpack_integer(at, entry_elements);
        elements += entry_elements + 1;
    }
    *at++ = LISTPACK_END;
    uint64_t header = (uint64_t)Py_MIN(elements, LISTPACK_COUNT_UNKNOWN) << 32 | (uint32_t)(at - buffer);
    memcpy(buffer, &header, LISTPACK_HEADER_BYTES);
    PyObject *result = PyBytes_FromStringAndSize((char *)buffer, at - buffer);
    PyMem_Free(buffer);
    return result;
}

static bool next_number(Input *in, int64_t *number) {
    Element element;
    bool found = native_next_element(&in->at, in->end, &element) && element.string == NULL;
    *number = element.number;
    return found;
}

static PyObject *next_string(Input *in) {
    Slice string;
    return native_next_listpack_string(in, &string) ? PyBytes_FromStringAndSize(string.data, string.size) : NULL;
}

/* Read `count` strings into a tuple, interleaved with `fields` if given. Returns NULL, possibly with an exception
   set. */
static PyObject *next_strings(Input *in, int64_t count, PyObject *fields) {
    if (count < 0 || count > in->end - in->at) {
        return NULL;
    }
    PyObject *strings = PyTuple_New(fields == NULL ? count : 2 * count);
    for (Py_ssize_t i = 0; strings != NULL && i < count; i++) {
        PyObject *string = next_string(in);
        if (string == NULL) {
            Py_CLEAR(strings);
        } else if (fields == NULL) {
            PyTuple_SET_ITEM(strings, i, string);
        } else {
            PyTuple_SET_ITEM(strings, 2 * i, Py_NewRef(PyTuple_GET_ITEM(fields, i)));
            PyTuple_SET_ITEM(strings, 2 * i + 1, string);
        }
    }
    return strings;
}

/* Decode an entry and append it, unless it is deleted or `*skipped` more live entries are to be skipped. Returns its
   number of listpack elements, or 0 on any failure. */
static int64_t decode_entry(Input *in, const Id *block, PyObject *fields, PyObject *ids, PyObject *entries,
                            Py_ssize_t *skipped) {
    int64_t flags, ms, sequence, elements = 0, width = PyTuple_GET_SIZE(fields);
    if (!next_number(in, &flags) || !next_number(in, &ms) || !next_number(in, &sequence)) {
        return 0;
    }
    bool same = flags & SAME_FIELDS;
    if (!same && (!next_number(in, &width) || width < 0 || width > in->end - in->at)) {
        return 0;
    }
    if (*skipped > 0) {
        Element element;
        *skipped -= !(flags & DELETED);
        for (int64_t left = same ? width : 2 * width; left > 0 && native_next_element(&in->at, in->end, &element);
             left--) {
        }
        return next_number(in, &elements) && elements > 0 && elements < INT32_MAX ? elements + 1 : 0;
    }
    PyObject *entry = next_strings(in, same ? width : 2 * width, same ? fields : NULL);
    bool valid = entry != NULL && next_number(in, &elements) && elements == (same ? width + 3 : 2 * width + 4);
    if (valid && !(flags & DELETED)) {
        PyObject *id = new_id(block->ms + (uint64_t)ms, block->sequence + (uint64_t)sequence);
        valid = native_append_item(ids, id) == 0 && PyList_Append(entries, entry) == 0;
    }
    Py_XDECREF(entry);
    return valid ? elements + 1 : 0;
}

static PyObject *decode_block(Id block, Slice blob, Py_ssize_t start, Py_ssize_t stop) {
    Input in = {0};
    Py_ssize_t header_count;
    if (!native_open_listpack(blob, &in, &header_count)) {
        return Py_NewRef(Py_None);
    }
    int64_t live, deleted, width, zero;
    PyObject *ids = PyList_New(0), *entries = PyList_New(0), *fields = NULL;
    bool valid = ids != NULL && entries != NULL && next_number(&in, &live) && next_number(&in, &deleted)
        && next_number(&in, &width) && live >= 0 && deleted >= 0 && live <= in.end - in.at && deleted <= in.end - in.at
        && (fields = next_strings(&in, width, NULL)) != NULL && next_number(&in, &zero) && zero == 0;
    int64_t elements = valid ? width + 4 : 0;
    Py_ssize_t skipped = start;
    for (int64_t i = 0; valid && i < live + deleted && start + PyList_GET_SIZE(ids) < stop; i++) {
        int64_t entry_elements = decode_entry(&in, &block, fields, ids, entries, &skipped);
        valid = entry_elements != 0;
        elements += entry_elements;
    }
    if (stop == PY_SSIZE_T_MAX) {
        valid = valid && in.at == in.end && start + PyList_GET_SIZE(ids) == live
            && (header_count == elements || header_count == LISTPACK_COUNT_UNKNOWN);
    }
    PyObject *result = valid ? PyTuple_Pack(2, ids, entries) : PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
    Py_XDECREF(fields);
    Py_XDECREF(ids);
    Py_XDECREF(entries);
    return result;
}

static PyObject *stream_decoded(PyObject *module, PyObject *args) {
    Id block;
    PyObject *block_id, *blob;
    Py_ssize_t start = 0, stop = PY_SSIZE_T_MAX;
    if (!PyArg_ParseTuple(args, "OS|nn", &block_id, &blob, &start, &stop) || !read_id(block_id, &block)) {
        return NULL;
    }
    return decode_block(block, slice_of(blob), start, stop);
}

/* -- Snapshots */

#define BLOCKS_BYTES (1 << 16)

static PyObject *stream_blocks(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t place =
        count == 3 && PyList_CheckExact(args[0]) && PyList_CheckExact(args[1]) ? PyLong_AsSsize_t(args[2]) : -1;
    if (place < 0 || PyList_GET_SIZE(args[0]) != PyList_GET_SIZE(args[1])) {
        return PyErr_Occurred() ? NULL
                                : PyErr_Format(PyExc_TypeError, "expected stream_blocks(block_ids, blocks, place)");
    }
    Output out = {0};
    for (; place < PyList_GET_SIZE(args[1]) && out.size < BLOCKS_BYTES && !out.failed; place++) {
        PyObject *block = PyList_GET_ITEM(args[1], place);
        Id id;
        if (!PyBytes_CheckExact(block) || !read_id(PyList_GET_ITEM(args[0], place), &id)) {
            break;
        }
        uint64_t name[] = {__builtin_bswap64(id.ms), __builtin_bswap64(id.sequence)};
        native_put_rdb_length(&out, ID_BYTES);
        native_put(&out, name, ID_BYTES);
        native_put_rdb_length(&out, (uint64_t)PyBytes_GET_SIZE(block));
        native_put(&out, PyBytes_AS_STRING(block), (size_t)PyBytes_GET_SIZE(block));
    }
    PyObject *result = out.failed ? PyErr_NoMemory()
        : PyErr_Occurred()        ? NULL
                                  : Py_BuildValue("(y#n)", out.size > 0 ? out.data : "", (Py_ssize_t)out.size, place);
    PyMem_RawFree(out.data);
    return result;
}

/* The numbers after the blocks of a stream without groups. The IDMP ones came with Redis 8.6. */
enum { LENGTH, LAST_MS, LAST_SEQUENCE, FIRST_MS, FIRST_SEQUENCE, DELETED_MS, DELETED_SEQUENCE, ADDED, GROUPS };
enum { IDMP_DURATION = GROUPS + 1, IDMP_ENTRIES, IDMP_PRODUCERS, IDMP_ADDED, IDMP_DUPLICATES, NUMBERS };

/* Whether the IDs ascend, and lie between `first` and `last`. */
static bool are_ordered(PyObject *first, PyObject *ids, PyObject *last) {
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(ids); first = PyList_GET_ITEM(ids, i++)) {
        if (PyObject_RichCompareBool(first, PyList_GET_ITEM(ids, i), i == 0 ? Py_LE : Py_LT) != 1) {
            return false;
        }
    }
    return PyObject_RichCompareBool(first, last, Py_LE) == 1;
}

static PyObject *build_stream(Id block, Slice blob, PyObject *ids, const uint64_t *numbers) {
    PyObject *start = new_id(block.ms, block.sequence), *last = new_id(numbers[LAST_MS], numbers[LAST_SEQUENCE]);
    bool is_valid = start != NULL && last != NULL && are_ordered(start, ids, last);
    PyObject *stream = is_valid ? PyObject_CallNoArgs((PyObject *)stream_value_layout.type) : NULL;
    if (stream != NULL) {
        store(&FIELD(stream, stream_value, _starts), Py_BuildValue("[O]", start));
        store(&FIELD(stream, stream_value, _blocks), Py_BuildValue("[y#]", blob.data, blob.size));
        store(&FIELD(stream, stream_value, length), PyLong_FromSsize_t(PyList_GET_SIZE(ids)));
        store_ref(&FIELD(stream, stream_value, first_id), PyList_GET_ITEM(ids, 0));
        store_ref(&FIELD(stream, stream_value, last_id), last);
        store(&FIELD(stream, stream_value, max_deleted_id), new_id(numbers[DELETED_MS], numbers[DELETED_SEQUENCE]));
        store(&FIELD(stream, stream_value, entries_added),
              PyLong_FromUnsignedLongLong(Py_MIN(numbers[ADDED], INT64_MAX)));
    }
    Py_XDECREF(start);
    Py_XDECREF(last);
    if (PyErr_Occurred()) {
        Py_CLEAR(stream);
    }
    return stream;
}

PyObject *native_read_stream(Input *in, bool has_idmp) {
    uint64_t blocks, name[2], numbers[NUMBERS];
    const uint64_t defaults[NUMBERS] = {[IDMP_DURATION] = constants.DURATION_DEFAULT_SECONDS,
                                        constants.ENTRIES_DEFAULT};
    Slice blob;
    if (!native_read_rdb_length(in, &blocks) || blocks != 1 || !native_read_rdb_string(in, &blob)
        || blob.size != ID_BYTES) {
        return NULL;
    }
    memcpy(name, blob.data, ID_BYTES);
    Id block = {.ms = __builtin_bswap64(name[0]), .sequence = __builtin_bswap64(name[1])};
    bool is_simple = native_read_rdb_string(in, &blob);
    for (int i = 0; is_simple && i < (has_idmp ? NUMBERS : IDMP_DURATION); i++) {
        is_simple = native_read_rdb_length(in, &numbers[i]) && (i < GROUPS || numbers[i] == defaults[i]);
    }
    /* The block must be canonical, as in `validate_block`, and start with the stream's length. */
    if (!is_simple || numbers[LENGTH] == 0 || numbers[LENGTH] >= 128 || blob.size < LISTPACK_HEADER_BYTES + 4
        || memcmp(blob.data + LISTPACK_HEADER_BYTES, (char[]){(char)numbers[LENGTH], 1, 0, 1}, 4) != 0
        || memmem(blob.data, (size_t)blob.size, "\0\xff\xff", 3) != NULL) {
        return NULL;
    }
    PyObject *decoded = decode_block(block, blob, 0, PY_SSIZE_T_MAX);
    PyObject *stream =
        decoded == NULL || decoded == Py_None ? NULL : build_stream(block, blob, PyTuple_GET_ITEM(decoded, 0), numbers);
    Py_XDECREF(decoded);
    return stream;
}

/* -- Adding */

/* Fast path: the last block is open, and certain to have capacity. */
PyObject *stream_value_append(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *blocks = FIELD(self, stream_value, _blocks), *block = NULL;
    if (blocks != NULL && PyList_CheckExact(blocks) && PyList_GET_SIZE(blocks) > 0) {
        block = PyList_GET_ITEM(blocks, PyList_GET_SIZE(blocks) - 1);
    }
    if (count != 4 || !IS(block, open_block) || !PyTuple_CheckExact(args[1])) {
        return native_fallback_args(ORIGINAL(stream_value_append), self, args, count);
    }
    PyObject *ids = FIELD(block, open_block, ids), *entries = FIELD(block, open_block, entries);
    Py_ssize_t entries_max = PyLong_AsSsize_t(args[2]), bytes_max = PyLong_AsSsize_t(args[3]);
    Py_ssize_t used = PyLong_AsSsize_t(FIELD(block, open_block, bytes_max));
    Py_ssize_t held = PyList_Size(ids) + PyLong_AsSsize_t(FIELD(block, open_block, deleted));
    Py_ssize_t added = PyLong_AsSsize_t(FIELD(self, stream_value, entries_added)); /* XSETID can set any value */
    Py_ssize_t string = 0, elements = PyTuple_GET_SIZE(args[1]);
    for (Py_ssize_t i = 0; i < elements; i++) {
        string += PyBytes_Size(PyTuple_GET_ITEM(args[1], i));
    }
    if (PyErr_Occurred() || added == PY_SSIZE_T_MAX || used + string >= constants.DATA_MAX_BYTES
        || (bytes_max && used + string >= bytes_max) || (entries_max && held >= entries_max)) {
        PyErr_Clear();
        return native_fallback_args(ORIGINAL(stream_value_append), self, args, count);
    }
    used += string + constants.ENTRY_MAX_BYTES
        + elements * (string <= constants.SHORT_MAX_BYTES ? constants.SHORT_OVERHEAD : constants.LONG_OVERHEAD);
    if (PyList_Append(ids, args[0]) < 0 || PyList_Append(entries, args[1]) < 0
        || native_store_number(&FIELD(block, open_block, bytes_max), used) < 0
        || native_add(&FIELD(self, stream_value, length), 1) < 0
        || native_add(&FIELD(self, stream_value, entries_added), 1) < 0) {
        return NULL;
    }
    store(&FIELD(self, stream_value, last_id), Py_NewRef(args[0]));
    Py_RETURN_FALSE;
}

PyMethodDef native_stream_functions[] = {
    {"stream_id", (PyCFunction)stream_id, METH_FASTCALL},
    {"stream_id_text", stream_id_text, METH_O},
    {"stream_reply", (PyCFunction)stream_reply, METH_FASTCALL},
    {"stream_encoded", (PyCFunction)stream_encoded, METH_FASTCALL},
    {"stream_blocks", (PyCFunction)stream_blocks, METH_FASTCALL},
    {"stream_decoded", stream_decoded, METH_VARARGS},
    {NULL},
};
