/* Reading and writing small collections in packed form (node/storage/types/packed.py).

   Operations scan the elements linearly, as with Redis's listpacks. An intset is searched by bisection. */

#include "../rdb/rdb.h"

#define ADDED_MAX_ELEMENTS 512 /* each one needs a linear scan */
#define HEAD_BYTES 4 /* the format byte, and a msgpack header for up to 65,535 elements */
#define ENTRIES_MAX 4096 /* PACKED_MAX_ELEMENTS */
#define STAMP_BYTES 6
#define NEVER_STAMP ((1LL << 8 * STAMP_BYTES) - 1)
#define NO_TTL -1
#define NO_FIELD -2

/* -- The edit buffer: a collection's elements, preceded by HEAD_BYTES of space for its header */

static struct {
    Output out;
    size_t count; /* members, field-value pairs or list elements */
    unsigned char stamps[ENTRIES_MAX + ADDED_MAX_ELEMENTS][STAMP_BYTES]; /* of a hash's fields */
} edited;

static unsigned char *first_element(void) {
    return (unsigned char *)edited.out.data + HEAD_BYTES;
}

/* The layout of an entry: its number of msgpack items, and whether the second is a score. */
typedef struct {
    Py_ssize_t form;
    int strings;
    bool is_scored;
} Shape;

/* Write the header and return the complete packed value. */
static Slice end(const Shape *shape, bool is_map, size_t elements) {
    unsigned char head[HEAD_BYTES] = {(unsigned char)shape->form};
    size_t size =
        (size_t)(native_put_packed_header(head + 1, elements, is_map ? 0x80 : 0x90, 15, is_map ? 0xDE : 0xDC) - head);
    memcpy(first_element() - size, head, size);
    return (Slice){(char *)first_element() - size, (Py_ssize_t)(edited.out.size - HEAD_BYTES + size)};
}

/* Resize the `before` bytes at offset `at` to `size` bytes, and return their address. NULL if out of memory. */
static unsigned char *splice(size_t at, size_t before, size_t size) {
    if (size > before && native_reserve(&edited.out, size - before) == NULL) {
        return NULL;
    }
    unsigned char *data = (unsigned char *)edited.out.data + at;
    memmove(data + size, data + before, edited.out.size - at - before);
    edited.out.size += size - before;
    return data;
}

static size_t data_bytes(Slice string) {
    unsigned char head[HEAD_BYTES + 1];
    return (size_t)(native_put_packed_header(head, (size_t)string.size, 0xA0, 31, 0xDA) - head) + (size_t)string.size;
}

static unsigned char *put_string(unsigned char *at, Slice string) {
    at = native_put_packed_header(at, (size_t)string.size, 0xA0, 31, 0xDA);
    memcpy(at, string.data, (size_t)string.size);
    return at + string.size;
}

/* native_next_packed, with short strings inlined. */
static inline bool next_string(PackedIter *packed, Slice *string) {
    const unsigned char *at = packed->at;
    if (packed->left == 0 || at >= packed->end || *at >> 5 != 5 || (*at & 31) >= packed->end - at) {
        PackedIter rest = *packed; /* a copy, so that the caller's can stay in registers */
        bool exists = native_next_packed(&rest, string);
        *packed = rest;
        return exists;
    }
    *string = (Slice){(const char *)at + 1, *at & 31};
    packed->at += 1 + string->size;
    packed->left--;
    return true;
}

static inline bool next_scored(PackedIter *packed, Scored *scored) {
    return next_string(packed, &scored->member) && native_next_score(packed, &scored->score);
}

/* Advance to just after `key`. Returns false if it is absent. */
static bool find(PackedIter *packed, const Shape *shape, Slice key) {
    PackedIter rest = *packed;
    char last = key.size == 0 ? (char)0xA0 : key.data[key.size - 1]; /* an empty string ends with its header */
    for (Slice string; next_string(&rest, &string);) {
        if (string.size == key.size && (char)rest.at[-1] == last && !memcmp(string.data, key.data, (size_t)key.size)) {
            *packed = rest;
            return true;
        }
        double score;
        if (shape->strings == 2
            && !(shape->is_scored ? native_next_score(&rest, &score) : next_string(&rest, &string))) {
            break;
        }
    }
    return false;
}

static PackedIter iter_edited(const Shape *shape) {
    const unsigned char *data = (const unsigned char *)edited.out.data;
    return (PackedIter){data + HEAD_BYTES, data + edited.out.size, edited.count * (size_t)shape->strings};
}

/* Append a key, and return where its value of `value_bytes` goes. NULL if out of memory. */
static unsigned char *append(Slice key, size_t value_bytes) {
    unsigned char *data = splice(edited.out.size, 0, data_bytes(key) + value_bytes);
    if (data == NULL) {
        return NULL;
    }
    edited.count++;
    return put_string(data, key);
}

/* -- Intsets */

/* Return whether a number is a member. `*index` receives the position where it is, or belongs. */
static bool find_integer(Intset set, int64_t number, size_t *index) {
    size_t low = 0, high = set.count;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (intset_at(set, middle) < number) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    *index = low;
    return low < set.count && intset_at(set, low) == number;
}

static bool find_in_intset(Intset set, Slice member, size_t *index) {
    long long number;
    return native_int64(member.data, member.size, &number) && find_integer(set, number, index);
}

/* Return a list of the members in [start, stop). */
static PyObject *format_integers(Intset set, Py_ssize_t start, Py_ssize_t stop) {
    PyObject *found = PyList_New(stop - start);
    Input buffer;
    for (Py_ssize_t at = start; found != NULL && at < stop; at++) {
        Slice member = native_format_integer(&buffer, intset_at(set, (size_t)at));
        if ((PyList_GET_ITEM(found, at - start) = PyBytes_FromStringAndSize(member.data, member.size)) == NULL) {
            Py_CLEAR(found);
        }
    }
    return found;
}

/* Add a member to the edit buffer, widening the others if necessary. Returns false if out of memory. */
static bool add_integer(Intset set, int64_t number) {
    size_t index, width = Py_MAX(set.width, intset_width(number));
    if (find_integer(set, number, &index)) {
        return true;
    }
    if (splice(edited.out.size, 0, set.count * (width - set.width)) == NULL) {
        return false;
    }
    set.data = first_element();
    for (size_t at = set.count; width > set.width && at-- > 0;) {
        memcpy(first_element() + at * width, &(int64_t){intset_at(set, at)}, width);
    }
    unsigned char *place = splice(HEAD_BYTES + index * width, 0, width);
    edited.count++;
    return place != NULL && memcpy(place, &number, width);
}

static void remove_integer(Intset set, Slice member) {
    size_t index;
    if (find_in_intset(set, member, &index)) {
        splice(HEAD_BYTES + index * set.width, set.width, 0);
        edited.count--;
    }
}

/* -- Arguments */

static Py_ssize_t limit(PyObject *argument) {
    return PyLong_CheckExact(argument) ? int_of(argument) : -1;
}

static bool are_short(PyObject *const *strings, Py_ssize_t count, Py_ssize_t value_max) {
    for (Py_ssize_t i = 0; i < count; i++) {
        if (!PyBytes_CheckExact(strings[i]) || PyBytes_GET_SIZE(strings[i]) > value_max) {
            return false;
        }
    }
    return true;
}

/* Skip `count` members of a sorted set, and return the address of the next one. */
static const unsigned char *skip_scored(PackedIter *packed, Py_ssize_t count) {
    for (Scored skipped; count > 0 && next_scored(packed, &skipped);) {
        count--;
    }
    return packed->at;
}

/* -- Reading */

static bool iter_packed_object(PyObject *object, PackedIter *packed) {
    return PyUnicode_CheckExact(object) && PyUnicode_KIND(object) == PyUnicode_1BYTE_KIND
        && native_open_packed(packed, (Slice){(char *)PyUnicode_DATA(object) + 1, PyUnicode_GET_LENGTH(object) - 1});
}

/* A packed argument. `stamps` is NULL unless it is a hash with field TTLs. */
typedef struct {
    Shape shape;
    PackedIter packed;
    size_t count;
    const unsigned char *stamps;
} View;

static bool open_view(PyObject *object, View *view) {
    PackedIter strings;
    if (!iter_packed_object(object, &strings)) {
        return false;
    }
    Py_ssize_t form = PyUnicode_1BYTE_DATA(object)[0];
    bool is_scored = form == constants.PACKED_SORTED_SET, has_stamps = form == constants.PACKED_EXPIRING_HASH;
    bool is_map = is_scored || has_stamps || form == constants.PACKED_HASH;
    *view = (View){{has_stamps ? constants.PACKED_HASH : form, 1 + is_map, is_scored}, strings, strings.left >> is_map};
    if (has_stamps && view->count * STAMP_BYTES <= (size_t)(view->packed.end - view->packed.at)) {
        view->stamps = view->packed.end -= view->count * STAMP_BYTES;
    }
    return true;
}

/* Return the position of the field that `find` has just passed, in a hash of `count` fields. */
static size_t position_of(const PackedIter *packed, size_t count) {
    return count - 1 - packed->left / 2;
}

/* Return the earliest of the stamps in [start, stop), or NO_TTL. */
static long long first_stamp(const unsigned char *stamps, size_t start, size_t stop) {
    long long first = NEVER_STAMP;
    for (size_t at = start; stamps != NULL && at < stop; at++) {
        uint32_t low;
        uint16_t high;
        memcpy(&low, stamps + at * STAMP_BYTES, sizeof low);
        memcpy(&high, stamps + at * STAMP_BYTES + sizeof low, sizeof high);
        first = Py_MIN(first, (long long)high << 32 | low);
    }
    return first == NEVER_STAMP ? NO_TTL : first;
}

static PyObject *packed_is_readable(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count < 2 || !PyUnicode_CheckExact(args[1]) || !open_view(args[0], &view)
        || !strchr(PyUnicode_DATA(args[1]), PyUnicode_1BYTE_DATA(args[0])[0])
        || PyUnicode_GET_LENGTH(args[0]) > constants.SCANNED_MAX_BYTES) {
        Py_RETURN_FALSE;
    }
    return PyBool_FromLong(view.stamps == NULL || count < 3
                           || first_stamp(view.stamps, 0, view.count) > limit(args[2]));
}

static PyObject *packed_length(PyObject *module, PyObject *value) {
    View view;
    if (!open_view(value, &view)) {
        return PyErr_Format(PyExc_TypeError, "expected length_of(packed)");
    }
    return PyLong_FromSize_t(view.count);
}

static PyObject *packed_find(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    Slice string;
    double score;
    if (count != 2 || !PyBytes_CheckExact(args[1]) || !open_view(args[0], &view)) {
        return PyErr_Format(PyExc_TypeError, "expected packed_find(packed, key)");
    }
    if (view.shape.form == constants.PACKED_INTSET) {
        return Py_NewRef(find_in_intset(intset_of(view.packed), slice_of(args[1]), &(size_t){0}) ? Py_True : Py_None);
    }
    if (!find(&view.packed, &view.shape, slice_of(args[1]))) {
        Py_RETURN_NONE;
    }
    if (view.shape.is_scored && native_next_score(&view.packed, &score)) {
        return PyFloat_FromDouble(score);
    }
    return view.shape.strings == 2 && next_string(&view.packed, &string)
        ? PyBytes_FromStringAndSize(string.data, string.size)
        : Py_NewRef(Py_True);
}

static PyObject *packed_expiry(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 2 || !PyBytes_CheckExact(args[1]) || !open_view(args[0], &view)) {
        return PyErr_Format(PyExc_TypeError, "expected expiry_in(packed, field)");
    }
    bool exists = find(&view.packed, &view.shape, slice_of(args[1]));
    size_t at = position_of(&view.packed, view.count);
    return PyLong_FromLongLong(exists ? first_stamp(view.stamps, at, at + 1) : NO_FIELD);
}

static void skip_strings(PackedIter *packed, Py_ssize_t count) {
    for (Slice skipped; count > 0 && next_string(packed, &skipped);) {
        count--;
    }
}

/* Return a list of the next `count` strings. */
static PyObject *take_strings(PackedIter *packed, Py_ssize_t count) {
    PyObject *found = PyList_New(count);
    for (Py_ssize_t at = 0; found != NULL && at < count; at++) {
        Slice string;
        if (!next_string(packed, &string)) {
            Py_SETREF(found, PyErr_Format(PyExc_TypeError, "expected a packed string"));
        } else if ((PyList_GET_ITEM(found, at) = PyBytes_FromStringAndSize(string.data, string.size)) == NULL) {
            Py_CLEAR(found);
        }
    }
    return found;
}

static PyObject *listpack_bytes(PyObject *module, PyObject *node) {
    PackedIter block;
    bool is_block = iter_packed_object(node, &block);
    Py_ssize_t size = is_block ? 0 : native_listpack_bytes(node);
    for (Slice string; is_block && native_next_packed(&block, &string);) {
        size += string.size + (string.size < constants.LONG_MIN_BYTES ? 2 : 4);
    }
    return size < 0 ? PyErr_Format(PyExc_TypeError, "expected a list of bytes or a block") : PyLong_FromSsize_t(size);
}

static PyObject *packed_strings(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    PackedIter strings;
    Py_ssize_t start = count == 3 ? limit(args[1]) : -1, stop = count == 3 ? limit(args[2]) : -1;
    if (start < 0 || stop < start || !iter_packed_object(args[0], &strings) || (size_t)stop > strings.left) {
        return PyErr_Format(PyExc_TypeError, "expected packed_strings(packed, start, stop)");
    }
    if (PyUnicode_1BYTE_DATA(args[0])[0] == constants.PACKED_INTSET) {
        return format_integers(intset_of(strings), start, stop);
    }
    skip_strings(&strings, start);
    return take_strings(&strings, stop - start);
}

static PyObject *block_integers(PyObject *module, PyObject *args) {
    PyObject *node;
    Py_ssize_t start, stop;
    long long highest, number;
    PackedIter strings = {0};
    if (!PyArg_ParseTuple(args, "OnnL", &node, &start, &stop, &highest)) {
        return NULL;
    }
    iter_packed_object(node, &strings); /* an unpacked node gives no strings */
    skip_strings(&strings, start);
    PyObject *found = PyList_New(stop - start);
    for (Py_ssize_t at = 0; found != NULL && at < stop - start; at++) {
        Slice string;
        if (!next_string(&strings, &string) || !native_int64(string.data, string.size, &number) || number > highest
            || number < -highest) {
            Py_DECREF(found);
            Py_RETURN_NONE;
        }
        if ((PyList_GET_ITEM(found, at) = PyLong_FromLongLong(number)) == NULL) {
            Py_CLEAR(found);
        }
    }
    return found;
}

/* Return the cell of an open-addressing table that holds a string, or the empty one where it belongs. */
static Slice *cell_for(Slice *table, size_t mask, Slice string) {
    uint32_t hash = 0; /* FNV-1a suffices, because the listpack limits bound the cost of collisions */
    for (Py_ssize_t i = 0; i < string.size; i++) {
        hash = (hash ^ (unsigned char)string.data[i]) * 16777619;
    }
    for (size_t at = hash ^ hash >> 16;; at++) {
        Slice *cell = &table[at & mask];
        if (cell->data == NULL || (cell->size == string.size && !memcmp(cell->data, string.data, (size_t)cell->size))) {
            return cell;
        }
    }
}

static PyObject *packed_filter(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    static Slice table[4 * ENTRIES_MAX];
    View view;
    if (count != 3 || !PyList_CheckExact(args[0]) || !open_view(args[1], &view) || view.packed.left > ENTRIES_MAX
        || !are_short(PySequence_Fast_ITEMS(args[0]), Py_SIZE(args[0]), PY_SSIZE_T_MAX)) {
        return PyErr_Format(PyExc_TypeError, "expected filter_members(members, packed, is_member)");
    }
    PyObject *found = PyList_New(0);
    size_t mask = UINT_MAX >> __builtin_clz(2 * (unsigned)view.packed.left + 1);
    memset(table, 0, (mask + 1) * sizeof *table);
    bool is_intset = view.shape.form == constants.PACKED_INTSET;
    for (Slice member; !is_intset && next_string(&view.packed, &member);) {
        *cell_for(table, mask, member) = member;
    }
    for (Py_ssize_t i = 0; found != NULL && i < Py_SIZE(args[0]); i++) {
        PyObject *member = PyList_GET_ITEM(args[0], i);
        bool is_member = is_intset ? find_in_intset(intset_of(view.packed), slice_of(member), &(size_t){0})
                                   : cell_for(table, mask, slice_of(member))->data != NULL;
        if (is_member == (args[2] == Py_True) && PyList_Append(found, member) < 0) {
            Py_CLEAR(found);
        }
    }
    return found;
}

static PyObject *packed_indexes(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 2 || !PyBytes_CheckExact(args[1]) || !open_view(args[0], &view)) {
        return PyErr_Format(PyExc_TypeError, "expected indexes_in(packed, element)");
    }
    PyObject *found = PyList_New(0);
    while (found != NULL && find(&view.packed, &view.shape, slice_of(args[1]))) {
        if (native_append_item(found, PyLong_FromSize_t(view.count - view.packed.left - 1)) < 0) {
            Py_CLEAR(found);
        }
    }
    return found;
}

static PyObject *packed_count_before(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    PackedIter strings;
    Scored bound, entry;
    bool inclusive;
    if (count == 2 && IS(args[0], sorted_set)) {
        return native_call(args[0], name_count_before, args[1], NULL);
    }
    if (count != 2 || !iter_packed_object(args[0], &strings) || !native_read_bound(args[1], &bound, &inclusive)) {
        return PyErr_Format(PyExc_TypeError, "expected count_before(ranking, bound)");
    }
    size_t before = 0;
    while (next_scored(&strings, &entry) && compare_scored(entry, bound) < inclusive) {
        before++;
    }
    return PyLong_FromSize_t(before);
}

static PyObject *packed_ranked(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    PackedIter strings;
    Py_ssize_t start = count == 3 ? limit(args[1]) : -1, stop = count == 3 ? limit(args[2]) : -1;
    if (start < 0 || stop < start || !iter_packed_object(args[0], &strings) || (size_t)stop > strings.left / 2) {
        return PyErr_Format(PyExc_TypeError, "expected packed_ranked(packed, start, stop)");
    }
    skip_scored(&strings, start);
    PyObject *members = PyList_New(stop - start), *scores = PyList_New(stop - start);
    for (Py_ssize_t at = 0; members != NULL && scores != NULL && at < stop - start; at++) {
        Scored entry;
        if (!next_scored(&strings, &entry)) {
            Py_SETREF(members, PyErr_Format(PyExc_TypeError, "element %zd has no score", start + at));
        } else if ((PyList_GET_ITEM(scores, at) = PyFloat_FromDouble(entry.score)) == NULL
                   || (PyList_GET_ITEM(members, at) = PyBytes_FromStringAndSize(entry.member.data, entry.member.size))
                       == NULL) {
            Py_CLEAR(members);
        }
    }
    return native_pair(members, scores);
}

/* -- Edited copies. Each function returns None if it does not apply. */

/* Copy the elements into the edit buffer. Returns false if out of memory. */
static bool begin(const View *view) {
    edited.out.size = 0;
    edited.out.failed = false;
    edited.count = view->count;
    native_put(&edited.out, "form", HEAD_BYTES);
    native_put(&edited.out, view->packed.at, (size_t)(view->packed.end - view->packed.at));
    return !edited.out.failed;
}

/* Like `begin`, with the stamps, for a function that takes a packed value and a list of strings. */
static bool begin_copy(PyObject *const *args, Py_ssize_t string_max, View *view) {
    if (!open_view(args[0], view) || view->count > ENTRIES_MAX || !PyList_CheckExact(args[1])
        || Py_SIZE(args[1]) > ADDED_MAX_ELEMENTS * view->shape.strings
        || !are_short(PySequence_Fast_ITEMS(args[1]), Py_SIZE(args[1]), string_max) || !begin(view)) {
        return false;
    }
    if (view->shape.form == constants.PACKED_HASH) {
        memset(edited.stamps, NO_TTL, (view->count + (size_t)Py_SIZE(args[1]) / 2) * STAMP_BYTES);
    }
    if (view->stamps != NULL) {
        memcpy(edited.stamps, view->stamps, view->count * STAMP_BYTES);
    }
    return !edited.out.failed;
}

/* Return the edit buffer as a packed value, or "" if it has no entries. */
static PyObject *end_copy(Shape shape, bool may_have_ttls) {
    if (may_have_ttls && first_stamp((unsigned char *)edited.stamps, 0, edited.count) != NO_TTL) {
        shape.form = constants.PACKED_EXPIRING_HASH;
        native_put(&edited.out, edited.stamps, edited.count * STAMP_BYTES);
    }
    Slice value = end(&shape, shape.strings == 2, edited.count);
    return edited.out.failed ? PyErr_NoMemory()
                             : PyUnicode_DecodeLatin1(value.data, edited.count ? value.size : 0, NULL);
}

/* Set a field, and its expiry time unless that is KEEP_TTL. Returns false if out of memory. */
static bool put_field(const Shape *shape, Slice key, Slice value, long long when_ms) {
    PackedIter packed = iter_edited(shape);
    size_t position = edited.count;
    unsigned char *at;
    Slice before;
    if (!find(&packed, shape, key)) {
        at = append(key, data_bytes(value));
    } else {
        size_t place = (size_t)(packed.at - (unsigned char *)edited.out.data);
        position = position_of(&packed, edited.count);
        at = next_string(&packed, &before) ? splice(place, data_bytes(before), data_bytes(value)) : NULL;
    }
    if (when_ms >= NO_TTL) {
        memcpy(edited.stamps[position], &when_ms, STAMP_BYTES);
    }
    return at != NULL && put_string(at, value);
}

static bool add_member(const Shape *shape, Slice member) {
    PackedIter packed = iter_edited(shape);
    long long number;
    if (shape->form == constants.PACKED_INTSET) {
        return native_int64(member.data, member.size, &number) && add_integer(intset_of(packed), number);
    }
    return find(&packed, shape, member) || append(member, 0) != NULL;
}

static PyObject *packed_with_entries(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 5 || !begin_copy(args, limit(args[3]), &view)) {
        Py_RETURN_NONE;
    }
    Py_ssize_t entries_max = Py_MIN(limit(args[2]), ENTRIES_MAX), when_ms = limit(args[4]), width = view.shape.strings;
    bool fits = Py_SIZE(args[1]) <= entries_max * width;
    for (Py_ssize_t i = 0; fits && (Py_ssize_t)edited.count <= entries_max && i + width <= Py_SIZE(args[1]);
         i += width) {
        PyObject *const *entry = &PyList_GET_ITEM(args[1], i);
        fits = width == 1 ? add_member(&view.shape, slice_of(entry[0]))
                          : put_field(&view.shape, slice_of(entry[0]), slice_of(entry[1]), when_ms);
    }
    if (!fits || (Py_ssize_t)edited.count > entries_max) {
        Py_RETURN_NONE;
    }
    return native_pair(end_copy(view.shape, view.stamps != NULL || when_ms >= 0),
                       PyLong_FromSize_t(edited.count - view.count));
}

static PyObject *packed_without_entries(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 2 || !begin_copy(args, PY_SSIZE_T_MAX, &view)) {
        Py_RETURN_NONE;
    }
    for (Py_ssize_t i = 0; i < Py_SIZE(args[1]); i++) {
        PackedIter packed = iter_edited(&view.shape);
        Slice key = slice_of(PyList_GET_ITEM(args[1], i)), value;
        double score;
        if (view.shape.form == constants.PACKED_INTSET) {
            remove_integer(intset_of(packed), key);
            continue;
        }
        if (!find(&packed, &view.shape, key)) {
            continue;
        }
        const unsigned char *start = packed.at - data_bytes(key);
        size_t at = position_of(&packed, edited.count--);
        if (view.stamps != NULL) {
            memmove(edited.stamps + at, edited.stamps + at + 1, (edited.count - at) * STAMP_BYTES);
        }
        if (view.shape.strings == 2) {
            view.shape.is_scored ? native_next_score(&packed, &score) : next_string(&packed, &value);
        }
        splice((size_t)(start - (unsigned char *)edited.out.data), (size_t)(packed.at - start), 0);
    }
    return native_pair(end_copy(view.shape, view.stamps != NULL), PyLong_FromSize_t(view.count - edited.count));
}

/* Set a member's score, keeping the entries in order. Returns the previous score, or NaN for a new member. */
static double put_scored(const Shape *shape, Scored new) {
    PackedIter packed = iter_edited(shape);
    unsigned char score[SCORE_MAX_BYTES];
    size_t score_size = native_put_score(score, new.score), place = HEAD_BYTES, old_place = 0, old_size = 0;
    double before = NAN;
    Scored entry;
    for (const unsigned char *at = packed.at; next_scored(&packed, &entry); at = packed.at) {
        if (entry.member.size == new.member.size && compare_slices(entry.member, new.member) == 0) {
            before = entry.score;
            old_size = (size_t)(packed.at - at);
            old_place = (size_t)(at - (unsigned char *)edited.out.data);
        } else if (compare_scored(entry, new) < 0) {
            place += (size_t)(packed.at - at);
        }
    }
    if (old_place != 0) {
        splice(old_place, old_size, 0);
    }
    unsigned char *data = splice(place, 0, data_bytes(new.member) + score_size);
    if (data != NULL) {
        memcpy(put_string(data, new.member), score, score_size);
        edited.count += old_place == 0;
    }
    return before;
}

static PyObject *packed_with_scores(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 4 || !open_view(args[0], &view) || !view.shape.is_scored || !native_are_pairs(args[1])
        || Py_SIZE(args[1]) > Py_MIN(limit(args[2]), ADDED_MAX_ELEMENTS) || !begin(&view)) {
        Py_RETURN_NONE;
    }
    size_t changed = 0;
    for (Py_ssize_t i = 0; i < Py_SIZE(args[1]); i++) {
        PyObject **pair = &PyTuple_GET_ITEM(PyList_GET_ITEM(args[1], i), 0);
        Scored new = {PyFloat_AS_DOUBLE(pair[0]), slice_of(pair[1])};
        if (new.member.size > limit(args[3])) {
            Py_RETURN_NONE;
        }
        changed += put_scored(&view.shape, new) != new.score;
    }
    if ((Py_ssize_t)edited.count > Py_MIN(limit(args[2]), ENTRIES_MAX)) {
        Py_RETURN_NONE;
    }
    PyObject *copy = end_copy(view.shape, false);
    return native_pair(copy, native_pair(PyLong_FromSize_t(edited.count - view.count), PyLong_FromSize_t(changed)));
}

static PyObject *packed_without_ranks(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    Py_ssize_t start = count == 3 ? limit(args[1]) : -1, stop = count == 3 ? limit(args[2]) : -1;
    if (start < 0 || stop < start || !open_view(args[0], &view) || (size_t)stop > view.count || !begin(&view)) {
        Py_RETURN_NONE;
    }
    PackedIter packed = iter_edited(&view.shape);
    const unsigned char *first = skip_scored(&packed, start), *last = skip_scored(&packed, stop - start);
    splice((size_t)(first - (unsigned char *)edited.out.data), (size_t)(last - first), 0);
    edited.count -= (size_t)(stop - start);
    return end_copy(view.shape, false);
}

static PyObject *block_spliced(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 4 || !open_view(args[0], &view) || native_listpack_bytes(args[3]) < 0) {
        return PyErr_Format(PyExc_TypeError, "expected _splice_block(block, start, stop, elements)");
    }
    Py_ssize_t length = (Py_ssize_t)view.count, start = limit(args[1]), stop = limit(args[2]);
    Py_ssize_t replaced = PySlice_AdjustIndices(length, &start, &stop, 1);
    PackedIter rest = view.packed;
    skip_strings(&rest, start);
    view.packed.end = rest.at;
    PyObject *removed = take_strings(&rest, replaced);
    begin(&view);
    for (Py_ssize_t i = 0; !edited.out.failed && i < Py_SIZE(args[3]); i++) {
        append(slice_of(PyList_GET_ITEM(args[3], i)), 0);
    }
    native_put(&edited.out, rest.at, (size_t)(rest.end - rest.at));
    edited.count -= (size_t)replaced;
    return native_pair(edited.out.failed ? PyErr_NoMemory() : end_copy(view.shape, false), removed);
}

static PyObject *packed_spliced(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 4 || !open_view(args[0], &view) || view.shape.form != constants.PACKED_LIST) {
        Py_RETURN_NONE;
    }
    Py_ssize_t length = (Py_ssize_t)view.count;
    Py_ssize_t more_bytes = native_listpack_bytes(args[3]);
    /* An element takes at most one byte more in a listpack than in msgpack. */
    Py_ssize_t size_bytes = constants.HEADER_BYTES + PyUnicode_GET_LENGTH(args[0]) + length + more_bytes;
    if (more_bytes < 0 || size_bytes > constants.ANY_FITS_BYTES
        || length + Py_SIZE(args[3]) > constants.NODE_MAX_ELEMENTS) {
        Py_RETURN_NONE;
    }
    return block_spliced(module, args, count);
}

PyMethodDef native_packed_functions[] = {
    {"packed_indexes", (PyCFunction)packed_indexes, METH_FASTCALL},
    {"block_integers", block_integers, METH_VARARGS},
    {"block_spliced", (PyCFunction)block_spliced, METH_FASTCALL},
    {"packed_spliced", (PyCFunction)packed_spliced, METH_FASTCALL},
    {"packed_with_scores", (PyCFunction)packed_with_scores, METH_FASTCALL},
    {"packed_without_ranks", (PyCFunction)packed_without_ranks, METH_FASTCALL},
    {"listpack_bytes", listpack_bytes, METH_O},
    {"packed_strings", (PyCFunction)packed_strings, METH_FASTCALL},
    {"packed_is_readable", (PyCFunction)packed_is_readable, METH_FASTCALL},
    {"packed_filter", (PyCFunction)packed_filter, METH_FASTCALL},
    {"packed_expiry", (PyCFunction)packed_expiry, METH_FASTCALL},
    {"packed_with_entries", (PyCFunction)packed_with_entries, METH_FASTCALL},
    {"packed_without_entries", (PyCFunction)packed_without_entries, METH_FASTCALL},
    {"packed_length", packed_length, METH_O},
    {"packed_count_before", (PyCFunction)packed_count_before, METH_FASTCALL},
    {"packed_ranked", (PyCFunction)packed_ranked, METH_FASTCALL},
    {"packed_find", (PyCFunction)packed_find, METH_FASTCALL},
    {NULL},
};
