/* RDB encoding of values without taking references. It mirrors node/persistence/rdb/encode_values.py.

   Strings, hashes, sets, sorted sets and lists are supported. Python writes streams and hashes with field TTLs. */

#include "rdb.h"
#include <math.h>
#include <stdlib.h>

#define PART_BYTES (1 << 16) /* longer strings are written in several steps */

/* -- Strings */

static void write_text_on(Rest *rest, Output *out) {
    Py_ssize_t size = rest->text.size < PART_BYTES ? rest->text.size : PART_BYTES;
    native_put(out, rest->text.data, (size_t)size);
    rest->text.data += size;
    rest->text.size -= size;
    rest->write = rest->text.size > 0 ? write_text_on : rest->then;
}

static void write_text(Rest *rest, Output *out) {
    if (rest->text.size > PART_BYTES && !native_put_compressed(out, rest->text)) {
        native_put_rdb_length(out, (uint64_t)rest->text.size);
        write_text_on(rest, out);
        return;
    }
    if (rest->text.size <= PART_BYTES) {
        native_put_rdb_string(out, rest->text);
    }
    rest->write = rest->then;
}

static int begin_text(Rest *rest, const char *data, Py_ssize_t size) {
    rest->text = (Text){data, size};
    rest->then = NULL;
    rest->write = write_text;
    return (int)constants.TYPE_STRING;
}

/* -- Collections written element by element */

static void write_next(Rest *rest, Output *out) {
    rest->write = rest->texts.next(&rest->texts, &rest->text) ? write_text : NULL;
    if (rest->write != NULL) {
        write_text(rest, out);
    }
    out->failed = out->failed || rest->texts.failed;
}

static void write_count(Rest *rest, Output *out) {
    native_put_rdb_length(out, (uint64_t)rest->count);
    rest->write = rest->then = write_next;
}

static int begin_elements(Rest *rest, Py_ssize_t type, Py_ssize_t count) {
    rest->count = count;
    rest->write = write_count;
    return (int)type;
}

/* -- Collections written as one blob, which is built in `scratch` */

static void write_blob(Rest *rest, Output *out) {
    native_put_rdb_string(out, (Text){rest->scratch.data, (Py_ssize_t)rest->scratch.size});
    rest->write = NULL;
}

static int begin_blob(Rest *rest, Py_ssize_t type) {
    rest->write = write_blob;
    return rest->scratch.failed || rest->texts.failed ? -1 : (int)type;
}

static void begin_listpack(Output *blob) {
    static const char header[LISTPACK_HEADER_BYTES];
    blob->size = 0;
    native_put(blob, header, sizeof header);
}

static void add_element(Output *blob, Text text) {
    char *at = native_room(blob, (size_t)text.size + LISTPACK_ELEMENT_MAX_BYTES);
    if (at != NULL) {
        blob->size = (size_t)((char *)native_put_listpack_text((unsigned char *)at, text) - blob->data);
    }
}

static void end_listpack(Output *blob, Py_ssize_t count) {
    static const unsigned char end = LISTPACK_END;
    native_put(blob, &end, 1);
    Py_ssize_t told = count < LISTPACK_COUNT_UNKNOWN ? count : LISTPACK_COUNT_UNKNOWN;
    for (int i = 0; !blob->failed && i < LISTPACK_HEADER_BYTES; i++) {
        blob->data[i] = (char)(i < 4 ? blob->size >> (8 * i) : (size_t)told >> (8 * (i - 4)));
    }
}

static int begin_small(Rest *rest, Py_ssize_t type) {
    Py_ssize_t count = 0;
    begin_listpack(&rest->scratch);
    for (Text text; rest->texts.next(&rest->texts, &text); count++) {
        add_element(&rest->scratch, text);
    }
    end_listpack(&rest->scratch, count);
    return begin_blob(rest, type);
}

static int compare_numbers(const void *first, const void *second) {
    int64_t one = *(const int64_t *)first, other = *(const int64_t *)second;
    return (one > other) - (one < other);
}

/* An intset is the integer width and the count, 4 bytes each, followed by the sorted integers (Redis: intset.c). */
static int begin_integers(Rest *rest) {
    Output *blob = &rest->scratch;
    uint32_t header[2] = {2, 0};
    blob->size = 0;
    native_put(blob, header, sizeof header);
    for (Text text; rest->texts.next(&rest->texts, &text); header[1]++) {
        long long number = 0;
        if (!native_int64(text.data, text.size, &number)) {
            return -1;
        }
        native_put(blob, &(int64_t){number}, sizeof(int64_t));
    }
    if (blob->failed || header[1] == 0) {
        return -1;
    }
    int64_t *numbers = (int64_t *)(blob->data + sizeof header);
    qsort(numbers, header[1], sizeof *numbers, compare_numbers);
    int64_t low = numbers[0], high = numbers[header[1] - 1];
    header[0] = low >= INT16_MIN && high <= INT16_MAX ? 2 : low >= INT32_MIN && high <= INT32_MAX ? 4 : 8;
    memcpy(blob->data, header, sizeof header);
    char *at = (char *)numbers;
    for (uint32_t i = 0; i < header[1]; i++, at += header[0]) {
        int64_t number = numbers[i];
        memcpy(at, &number, header[0]);
    }
    blob->size = (size_t)(at - blob->data);
    return begin_blob(rest, constants.TYPE_SET_INTSET);
}

/* -- Sorted sets */

typedef struct {
    double score;
    Text member;
} Scored;

static int compare_scored(const void *first, const void *second) {
    const Scored *one = first, *other = second;
    if (one->score != other->score) {
        return one->score < other->score ? -1 : 1;
    }
    Py_ssize_t size = one->member.size, other_size = other->member.size;
    int found = memcmp(one->member.data, other->member.data, (size_t)(size < other_size ? size : other_size));
    return found != 0 ? found : (size > other_size) - (size < other_size);
}

/* Format a score as node/resp/reply.py does. Returns false for the rare scores that need its full algorithm. */
static bool add_score(Output *blob, double score) {
    char digits[NUMBER_MAX_BYTES];
    Py_ssize_t size = native_put_integral(digits, score);
    if (size > 0) {
        add_element(blob, (Text){digits, size});
        return true;
    }
    char *text = PyOS_double_to_string(score, 'r', 0, 0, NULL);
    const char *point = text == NULL ? NULL : strchr(text, '.');
    bool is_plain = point != NULL && strchr(text, 'e') == NULL
        && ((Py_ssize_t)strlen(point + 1) < constants.FRACTION_DIGITS_PLAIN || (fabs(score) >= 1e-3 && fabs(score) < 1e4));
    if (is_plain) {
        add_element(blob, (Text){text, (Py_ssize_t)strlen(text)});
    }
    PyMem_Free(text);
    PyErr_Clear();
    return is_plain;
}

static int begin_small_sorted_set(Rest *rest) {
    const Scored *scored = (const Scored *)rest->order.data;
    begin_listpack(&rest->scratch);
    for (Py_ssize_t i = 0; i < rest->count; i++) {
        add_element(&rest->scratch, scored[i].member);
        if (!add_score(&rest->scratch, scored[i].score)) {
            return -1;
        }
    }
    end_listpack(&rest->scratch, 2 * rest->count);
    return begin_blob(rest, constants.TYPE_ZSET_LISTPACK);
}

static void put_scored(Output *out, Text member, double score) {
    native_put_rdb_string(out, member);
    native_put(out, &score, sizeof score);
}

/* Write the highest score first, as Redis does, so that its loader always inserts at the head of the skip list. */
static void write_ordered(Rest *rest, Output *out) {
    const Scored *scored = (const Scored *)rest->order.data;
    native_put_rdb_length(out, (uint64_t)rest->count);
    while (rest->count > 0) {
        rest->count--;
        put_scored(out, scored[rest->count].member, scored[rest->count].score);
    }
    rest->write = NULL;
}

/* Sort the members and scores collected in `order`, and start writing them. */
static int begin_ordered(Rest *rest, bool is_small) {
    if (rest->order.failed || rest->texts.failed) {
        return -1;
    }
    rest->count = (Py_ssize_t)(rest->order.size / sizeof(Scored));
    qsort(rest->order.data, (size_t)rest->count, sizeof(Scored), compare_scored);
    rest->write = write_ordered;
    return is_small ? begin_small_sorted_set(rest) : (int)constants.TYPE_ZSET_2;
}

static void write_block(Rest *rest, Output *out) {
    PyObject *members = PyList_GET_ITEM(rest->members, rest->count);
    PyObject *scores = PyList_GET_ITEM(rest->scores, rest->count);
    const double *score = native_doubles(scores);
    if (score == NULL || !PyList_CheckExact(members) || Py_SIZE(scores) != PyList_GET_SIZE(members)) {
        out->failed = true;
        return;
    }
    for (Py_ssize_t i = PyList_GET_SIZE(members) - 1; i >= 0; i--) {
        PyObject *member = PyList_GET_ITEM(members, i);
        put_scored(out, (Text){PyBytes_AS_STRING(member), PyBytes_GET_SIZE(member)}, score[i]);
    }
    rest->write = rest->count-- > 0 ? write_block : NULL;
}

static void write_size(Rest *rest, Output *out) {
    native_put_rdb_length(out, (uint64_t)rest->size);
    write_block(rest, out);
}

/* Write from the score index, last block first. `count` is the index of the next block. */
static int begin_indexed(Rest *rest, PyObject *index, Py_ssize_t size) {
    rest->members = FIELD(index, score_index, _members);
    rest->scores = FIELD(index, score_index, _scores);
    rest->size = size;
    rest->count = PyList_GET_SIZE(rest->members) - 1;
    rest->write = write_size;
    return rest->count < 0 || native_doubles(PyList_GET_ITEM(rest->scores, 0)) == NULL ? -1 : (int)constants.TYPE_ZSET_2;
}

static int begin_sorted_set(Rest *rest, PyObject *value) {
    PyObject *index = FIELD(value, sorted_set, _index), *mapping = FIELD(value, sorted_set, scores);
    bool is_small = has_encoding(FIELD(value, sorted_set, encoding), "listpack");
    Entries entries;
    Entry entry;
    if (!native_entries_of(mapping, &entries)) {
        return -1;
    }
    if (!is_small && IS(index, score_index)) {
        return begin_indexed(rest, index, native_mapping_size(mapping));
    }
    rest->order.size = 0;
    while (native_next_entry(&entries, &entry)) {
        if (entry.key.data == NULL || entry.kind != HELD_SCORE) {
            return -1;
        }
        Scored scored = {entry.score, entry.key};
        native_put(&rest->order, &scored, sizeof scored);
    }
    return begin_ordered(rest, is_small);
}

static int begin_packed_sorted_set(Rest *rest) {
    Scored scored;
    rest->order.size = 0;
    while (rest->texts.next(&rest->texts, &scored.member)) {
        if (!native_next_score(&rest->texts.packed, &scored.score)) {
            return -1;
        }
        native_put(&rest->order, &scored, sizeof scored);
    }
    return begin_ordered(rest, true);
}

/* -- Lists */

/* Consume one quicklist node: up to `size` bytes, but at least one element. Returns the number of elements, and adds
   them to `scratch` if `is_wanted`. */
static Py_ssize_t take_node(Rest *rest, bool is_wanted) {
    Py_ssize_t count = 0, used = 0;
    while (rest->text.data != NULL || rest->texts.next(&rest->texts, &rest->text)) {
        used += rest->text.size + (rest->text.size < constants.LONG_MIN_BYTES ? 2 : 4);
        if (count > 0 && used > rest->size) {
            break;
        }
        if (is_wanted) {
            add_element(&rest->scratch, rest->text);
        }
        rest->text.data = NULL;
        count++;
    }
    return count;
}

static void write_node(Rest *rest, Output *out) {
    begin_listpack(&rest->scratch);
    end_listpack(&rest->scratch, take_node(rest, true));
    native_put_rdb_length(out, (uint64_t)constants.QUICKLIST_NODE_PACKED);
    write_blob(rest, out);
    out->failed = out->failed || rest->scratch.failed || rest->texts.failed;
    rest->write = --rest->count > 0 ? write_node : NULL;
}

static void write_node_count(Rest *rest, Output *out) {
    native_put_rdb_length(out, (uint64_t)rest->count);
    rest->write = write_node;
}

static int begin_list(Rest *rest, bool is_small) {
    Texts first = rest->texts;
    rest->size = is_small ? PY_SSIZE_T_MAX : constants.NODE_MAX_BYTES;
    rest->text.data = NULL;
    rest->count = 0;
    while (take_node(rest, false) > 0) {
        rest->count++;
    }
    rest->texts = first;
    rest->write = write_node_count;
    return (int)constants.TYPE_LIST_QUICKLIST_2;
}

/* -- Any value */

/* See node/values/packed.py for the format. */
static int begin_packed(Rest *rest, Text value) {
    if (!native_texts_of_packed(&rest->texts, value)) {
        return -1;
    }
    unsigned char form = (unsigned char)value.data[0];
    if (form == constants.PACKED_HASH) {
        return begin_small(rest, constants.TYPE_HASH_LISTPACK);
    }
    if (form == constants.PACKED_SET) {
        return begin_elements(rest, constants.TYPE_SET, (Py_ssize_t)rest->texts.packed.left);
    }
    if (form == constants.PACKED_INTSET) {
        return begin_integers(rest);
    }
    if (form == constants.PACKED_SORTED_SET) {
        return begin_packed_sorted_set(rest);
    }
    if (form == constants.PACKED_LIST || form == constants.PACKED_QUICKLIST) {
        rest->texts.packed.left--; /* the last item is the list's size in bytes */
        return begin_list(rest, form == constants.PACKED_LIST);
    }
    return -1;
}

int native_begin_value(Rest *rest, const Entry *entry) {
    PyObject *value = entry->object;
    if (entry->kind == HELD_TEXT) {
        return begin_text(rest, entry->text.data, entry->text.size);
    }
    if (entry->kind == HELD_PACKED) {
        return begin_packed(rest, entry->text);
    }
    if (entry->kind != HELD_OBJECT) {
        return -1;
    }
    if (PyBytes_CheckExact(value)) {
        return begin_text(rest, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value));
    }
    if (PyByteArray_CheckExact(value)) {
        return begin_text(rest, PyByteArray_AS_STRING(value), PyByteArray_GET_SIZE(value));
    }
    if (IS(value, hash)) {
        PyObject *fields = FIELD(value, hash, fields);
        return !native_texts_of_mapping(&rest->texts, fields, true) ? -1
            : has_encoding(FIELD(value, hash, encoding), "listpack") ? begin_small(rest, constants.TYPE_HASH_LISTPACK)
            : begin_elements(rest, constants.TYPE_HASH, native_mapping_size(fields));
    }
    if (IS(value, set)) {
        PyObject *entries = FIELD(value, set, entries);
        return !native_texts_of_mapping(&rest->texts, entries, false) ? -1
            : has_encoding(FIELD(value, set, encoding), "intset") ? begin_integers(rest)
            : begin_elements(rest, constants.TYPE_SET, native_mapping_size(entries));
    }
    if (IS(value, sorted_set)) {
        return begin_sorted_set(rest, value);
    }
    if (IS(value, list) && native_texts_of_items(&rest->texts, FIELD(value, list, items))) {
        return begin_list(rest, has_encoding(FIELD(value, list, encoding), "listpack"));
    }
    return -1;
}
