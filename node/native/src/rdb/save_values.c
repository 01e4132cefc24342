/* RDB encoding of values without taking references. It mirrors the `save` methods in node/storage/types.

   Strings, hashes, sets, sorted sets and lists are supported. Python writes streams and hashes with field TTLs. */

#include "rdb.h"
#include <stdlib.h>

#define PART_BYTES (1 << 16) /* longer strings are written in several steps */

/* -- Strings */

static void write_string_part(ValueWriter *writer, Output *out) {
    Py_ssize_t size = writer->string.size < PART_BYTES ? writer->string.size : PART_BYTES;
    native_put(out, writer->string.data, (size_t)size);
    writer->string.data += size;
    writer->string.size -= size;
    writer->write = writer->string.size > 0 ? write_string_part : writer->then;
}

static void write_string(ValueWriter *writer, Output *out) {
    if (writer->string.size > PART_BYTES && !native_put_compressed(out, writer->string)) {
        native_put_rdb_length(out, (uint64_t)writer->string.size);
        write_string_part(writer, out);
        return;
    }
    if (writer->string.size <= PART_BYTES) {
        native_put_rdb_string(out, writer->string);
    }
    writer->write = writer->then;
}

static int begin_string(ValueWriter *writer, const char *data, Py_ssize_t size) {
    writer->string = (Slice){data, size};
    writer->then = NULL;
    writer->write = write_string;
    return (int)constants.TYPE_STRING;
}

/* -- Collections written element by element */

static void write_next(ValueWriter *writer, Output *out) {
    writer->write = writer->elements.next(&writer->elements, &writer->string) ? write_string : NULL;
    if (writer->write != NULL) {
        write_string(writer, out);
    }
    out->failed = out->failed || writer->elements.failed;
}

static void write_count(ValueWriter *writer, Output *out) {
    native_put_rdb_length(out, (uint64_t)writer->count);
    writer->write = writer->then = write_next;
}

static int begin_elements(ValueWriter *writer, Py_ssize_t type, Py_ssize_t count) {
    writer->count = count;
    writer->write = write_count;
    return (int)type;
}

/* -- Collections written as one blob, which is built in `scratch` */

static void write_blob(ValueWriter *writer, Output *out) {
    native_put_rdb_string(out, (Slice){writer->scratch.data, (Py_ssize_t)writer->scratch.size});
    writer->write = NULL;
}

static int begin_blob(ValueWriter *writer, Py_ssize_t type) {
    writer->write = write_blob;
    return writer->scratch.failed || writer->elements.failed ? -1 : (int)type;
}

static void begin_listpack(Output *blob) {
    static const char header[LISTPACK_HEADER_BYTES];
    blob->size = 0;
    native_put(blob, header, sizeof header);
}

static void add_element(Output *blob, Slice string) {
    char *at = native_reserve(blob, (size_t)string.size + LISTPACK_ELEMENT_MAX_BYTES);
    if (at != NULL) {
        blob->size = (size_t)((char *)native_put_listpack_string((unsigned char *)at, string) - blob->data);
    }
}

static void end_listpack(Output *blob, Py_ssize_t count) {
    static const unsigned char end = LISTPACK_END;
    native_put(blob, &end, 1);
    Py_ssize_t header_count = count < LISTPACK_COUNT_UNKNOWN ? count : LISTPACK_COUNT_UNKNOWN;
    for (int i = 0; !blob->failed && i < LISTPACK_HEADER_BYTES; i++) {
        blob->data[i] = (char)(i < 4 ? blob->size >> (8 * i) : (size_t)header_count >> (8 * (i - 4)));
    }
}

PyObject *native_listpack_encoded(PyObject *module, PyObject *strings) {
    if (native_listpack_bytes(strings) < 0) {
        Py_RETURN_NONE;
    }
    Output blob = {0};
    begin_listpack(&blob);
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(strings); i++) {
        add_element(&blob, slice_of(PyList_GET_ITEM(strings, i)));
    }
    end_listpack(&blob, PyList_GET_SIZE(strings));
    PyObject *result = blob.failed ? PyErr_NoMemory() : PyBytes_FromStringAndSize(blob.data, (Py_ssize_t)blob.size);
    PyMem_RawFree(blob.data);
    return result;
}

static int begin_as_listpack(ValueWriter *writer, Py_ssize_t type) {
    Py_ssize_t count = 0;
    begin_listpack(&writer->scratch);
    for (Slice string; writer->elements.next(&writer->elements, &string); count++) {
        add_element(&writer->scratch, string);
    }
    end_listpack(&writer->scratch, count);
    return begin_blob(writer, type);
}

static int compare_numbers(const void *first, const void *second) {
    int64_t one = *(const int64_t *)first, other = *(const int64_t *)second;
    return (one > other) - (one < other);
}

/* An intset is the integer width and the count, 4 bytes each, followed by the sorted integers (Redis: intset.c). */
static int begin_intset(ValueWriter *writer, Intset set) {
    if (set.count == 0) {
        return -1;
    }
    uint32_t width = Py_MAX(intset_width(intset_at(set, 0)), intset_width(intset_at(set, set.count - 1)));
    uint32_t header[2] = {width, (uint32_t)set.count};
    writer->scratch.size = 0;
    native_put(&writer->scratch, header, sizeof header);
    for (size_t i = 0; i < set.count; i++) {
        native_put(&writer->scratch, set.data + i * set.width, width);
    }
    return begin_blob(writer, constants.TYPE_SET_INTSET);
}

static int begin_unpacked_intset(ValueWriter *writer) {
    long long number;
    writer->order.size = 0;
    for (Slice string; writer->elements.next(&writer->elements, &string);) {
        if (!native_int64(string.data, string.size, &number)) {
            return -1;
        }
        native_put(&writer->order, &number, sizeof number);
    }
    size_t count = writer->order.size / sizeof number;
    if (writer->order.failed || count == 0) {
        return -1;
    }
    qsort(writer->order.data, count, sizeof number, compare_numbers);
    return begin_intset(writer, (Intset){(unsigned char *)writer->order.data, count, sizeof number});
}

/* -- Sorted sets */

static int compare_for_qsort(const void *one, const void *other) {
    return compare_scored(*(const Scored *)one, *(const Scored *)other);
}

static int begin_small_sorted_set(ValueWriter *writer) {
    const Scored *scored = (const Scored *)writer->order.data;
    begin_listpack(&writer->scratch);
    for (Py_ssize_t i = 0; i < writer->count; i++) {
        add_element(&writer->scratch, scored[i].member);
        char score[DOUBLE_MAX_BYTES];
        add_element(&writer->scratch, (Slice){score, native_put_double(score, scored[i].score)});
    }
    end_listpack(&writer->scratch, 2 * writer->count);
    return begin_blob(writer, constants.TYPE_ZSET_LISTPACK);
}

static void put_scored(Output *out, Slice member, double score) {
    native_put_rdb_string(out, member);
    native_put(out, &score, sizeof score);
}

/* Write the highest score first, as Redis does, so that its loader always inserts at the head of the skip list. */
static void write_ordered(ValueWriter *writer, Output *out) {
    const Scored *scored = (const Scored *)writer->order.data;
    native_put_rdb_length(out, (uint64_t)writer->count);
    while (writer->count > 0) {
        writer->count--;
        put_scored(out, scored[writer->count].member, scored[writer->count].score);
    }
    writer->write = NULL;
}

/* Sort the members and scores collected in `order`, and start writing them. */
static int begin_ordered(ValueWriter *writer, bool is_small) {
    if (writer->order.failed || writer->elements.failed) {
        return -1;
    }
    writer->count = (Py_ssize_t)(writer->order.size / sizeof(Scored));
    qsort(writer->order.data, (size_t)writer->count, sizeof(Scored), compare_for_qsort);
    writer->write = write_ordered;
    return is_small ? begin_small_sorted_set(writer) : (int)constants.TYPE_ZSET_2;
}

static void write_block(ValueWriter *writer, Output *out) {
    PyObject *members = PyList_GET_ITEM(writer->members, writer->count);
    PyObject *scores = PyList_GET_ITEM(writer->scores, writer->count);
    const double *score = native_array_items(scores);
    if (score == NULL || !PyList_CheckExact(members) || Py_SIZE(scores) != PyList_GET_SIZE(members)) {
        out->failed = true;
        return;
    }
    for (Py_ssize_t i = PyList_GET_SIZE(members) - 1; i >= 0; i--) {
        PyObject *member = PyList_GET_ITEM(members, i);
        put_scored(out, (Slice){PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member)}, score[i]);
    }
    writer->write = writer->count-- > 0 ? write_block : NULL;
}

static void write_size(ValueWriter *writer, Output *out) {
    native_put_rdb_length(out, (uint64_t)writer->size);
    write_block(writer, out);
}

/* Write from the score index, last block first. `count` is the index of the next block. */
static int begin_indexed(ValueWriter *writer, PyObject *index, Py_ssize_t size) {
    writer->members = FIELD(index, score_index, _members);
    writer->scores = FIELD(index, score_index, _scores);
    writer->size = size;
    writer->count = PyList_GET_SIZE(writer->members) - 1;
    writer->write = write_size;
    return writer->count < 0 || native_array_items(PyList_GET_ITEM(writer->scores, 0)) == NULL
        ? -1
        : (int)constants.TYPE_ZSET_2;
}

static int begin_sorted_set(ValueWriter *writer, PyObject *value) {
    PyObject *index = FIELD(value, sorted_set, _index), *mapping = FIELD(value, sorted_set, scores);
    bool is_small = has_encoding(FIELD(value, sorted_set, encoding), "listpack");
    EntryIter entries;
    Entry entry;
    if (!native_iter_entries(mapping, &entries)) {
        return -1;
    }
    if (!is_small && IS(index, score_index)) {
        return begin_indexed(writer, index, native_mapping_size(mapping));
    }
    writer->order.size = 0;
    while (native_next_entry(&entries, &entry)) {
        if (entry.key.data == NULL || entry.kind != KIND_SCORE) {
            return -1;
        }
        Scored scored = {entry.score, entry.key};
        native_put(&writer->order, &scored, sizeof scored);
    }
    return begin_ordered(writer, is_small);
}

static int begin_packed_sorted_set(ValueWriter *writer) {
    Scored scored;
    writer->order.size = 0;
    while (native_next_scored(&writer->elements.packed, &scored)) {
        native_put(&writer->order, &scored, sizeof scored);
    }
    return writer->elements.packed.left > 0 ? -1 : begin_ordered(writer, true);
}

/* -- Lists */

/* Consume one quicklist node: up to `size` bytes, but at least one element. Returns the number of elements, and adds
   them to `scratch` if `is_wanted`. */
static Py_ssize_t take_node(ValueWriter *writer, bool is_wanted) {
    Py_ssize_t count = 0, used = 0;
    while (writer->string.data != NULL || writer->elements.next(&writer->elements, &writer->string)) {
        used += writer->string.size + (writer->string.size < constants.LONG_MIN_BYTES ? 2 : 4);
        if (count > 0 && used > writer->size) {
            break;
        }
        if (is_wanted) {
            add_element(&writer->scratch, writer->string);
        }
        writer->string.data = NULL;
        count++;
    }
    return count;
}

static void write_node(ValueWriter *writer, Output *out) {
    begin_listpack(&writer->scratch);
    end_listpack(&writer->scratch, take_node(writer, true));
    native_put_rdb_length(out, (uint64_t)constants.QUICKLIST_NODE_PACKED);
    write_blob(writer, out);
    out->failed = out->failed || writer->scratch.failed || writer->elements.failed;
    writer->write = --writer->count > 0 ? write_node : NULL;
}

static void write_node_count(ValueWriter *writer, Output *out) {
    native_put_rdb_length(out, (uint64_t)writer->count);
    writer->write = write_node;
}

static int begin_list(ValueWriter *writer, bool is_small) {
    ElementIter first = writer->elements;
    writer->size = is_small ? PY_SSIZE_T_MAX : constants.NODE_MAX_BYTES;
    writer->string.data = NULL;
    writer->count = 0;
    while (take_node(writer, false) > 0) {
        writer->count++;
    }
    writer->elements = first;
    writer->write = write_node_count;
    return (int)constants.TYPE_LIST_QUICKLIST_2;
}

/* -- Any value */

/* See node/storage/types/packed.py for the format. */
static int begin_packed(ValueWriter *writer, Slice value) {
    if (!native_iter_packed(&writer->elements, value)) {
        return -1;
    }
    unsigned char form = (unsigned char)value.data[0];
    if (form == constants.PACKED_HASH) {
        return begin_as_listpack(writer, constants.TYPE_HASH_LISTPACK);
    }
    if (form == constants.PACKED_SET) {
        return begin_elements(writer, constants.TYPE_SET, (Py_ssize_t)writer->elements.packed.left);
    }
    if (form == constants.PACKED_INTSET) {
        return begin_intset(writer, intset_of(writer->elements.packed));
    }
    if (form == constants.PACKED_SORTED_SET) {
        return begin_packed_sorted_set(writer);
    }
    if (form == constants.PACKED_LIST || form == constants.PACKED_QUICKLIST) {
        return begin_list(writer, form == constants.PACKED_LIST);
    }
    return -1;
}

int native_begin_value(ValueWriter *writer, const Entry *entry) {
    PyObject *value = entry->object;
    if (entry->kind == KIND_STRING) {
        return begin_string(writer, entry->string.data, entry->string.size);
    }
    if (entry->kind == KIND_PACKED) {
        return begin_packed(writer, entry->string);
    }
    if (entry->kind != KIND_OBJECT) {
        return -1;
    }
    if (PyBytes_CheckExact(value)) {
        return begin_string(writer, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value));
    }
    if (PyByteArray_CheckExact(value)) {
        return begin_string(writer, PyByteArray_AS_STRING(value), PyByteArray_GET_SIZE(value));
    }
    if (IS(value, hash) && FIELD(value, hash, expiries) == Py_None) {
        PyObject *fields = FIELD(value, hash, fields);
        return !native_iter_mapping(&writer->elements, fields, true) ? -1
            : has_encoding(FIELD(value, hash, encoding), "listpack")
            ? begin_as_listpack(writer, constants.TYPE_HASH_LISTPACK)
            : begin_elements(writer, constants.TYPE_HASH, native_mapping_size(fields));
    }
    if (IS(value, set)) {
        PyObject *entries = FIELD(value, set, entries);
        return !native_iter_mapping(&writer->elements, entries, false) ? -1
            : has_encoding(FIELD(value, set, encoding), "intset")
            ? begin_unpacked_intset(writer)
            : begin_elements(writer, constants.TYPE_SET, native_mapping_size(entries));
    }
    if (IS(value, sorted_set)) {
        return begin_sorted_set(writer, value);
    }
    if (IS(value, list) && native_iter_list(&writer->elements, FIELD(value, list, nodes))) {
        return begin_list(writer, has_encoding(FIELD(value, list, encoding), "listpack"));
    }
    return -1;
}
