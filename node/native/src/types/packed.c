/* Reading and writing small collections in packed form (node/values/packed.py, node/keyspace/packed_values.py).

   Fast path: the key is new or already packed, few elements are added, and the encoding does not change. Operations
   scan the elements linearly, as with Redis's listpacks. */

#include "../rdb/rdb.h"

#define ADDED_MAX_ELEMENTS 64 /* each one needs a linear scan */
#define HEAD_BYTES 4 /* the format byte, and a msgpack header for up to 65,535 elements */
#define ENTRIES_MAX 4096 /* PACKED_MAX_ELEMENTS */
#define STAMP_BYTES 6
#define NEVER_STAMP ((1LL << 8 * STAMP_BYTES) - 1)
#define NO_TTL -1
#define NO_FIELD -2
#define PUSHED_MAX_ELEMENTS 64 /* a longer list is probably a queue, which is faster as a deque */
#define SCORE_BYTES 9
#define SCORE_MARK 0xCB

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

/* Copy a value into the edit buffer, or start empty for NULL. Returns false if out of memory or if the format
   differs. */
static bool begin(const Shape *shape, const Entry *value) {
    ElementIter strings = {0};
    edited.out.size = 0;
    edited.out.failed = false;
    edited.count = 0;
    native_put(&edited.out, "form", HEAD_BYTES);
    if (value != NULL) {
        if (value->kind != KIND_PACKED || (unsigned char)value->string.data[0] != shape->form
            || !native_iter_packed(&strings, value->string)) {
            return false;
        }
        edited.count = strings.packed.left / (size_t)shape->strings; /* a map's key and value count separately */
        native_put(&edited.out, strings.packed.at, (size_t)(strings.packed.end - strings.packed.at));
    }
    return !edited.out.failed;
}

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

static void put_score(unsigned char *at, double score) {
    uint64_t bits;
    memcpy(&bits, &score, sizeof bits);
    *at = SCORE_MARK;
    for (int i = 1; i < SCORE_BYTES; i++) {
        at[i] = (unsigned char)(bits >> (8 * (SCORE_BYTES - 1 - i)));
    }
}

/* native_next_packed, with short strings inlined. */
static inline bool next_string(PackedIter *packed, Slice *string) {
    const unsigned char *at = packed->at;
    if (packed->left == 0 || at >= packed->end || *at >> 5 != 5 || (*at & 31) >= packed->end - at) {
        return native_next_packed(packed, string);
    }
    *string = (Slice){(const char *)at + 1, *at & 31};
    packed->at += 1 + string->size;
    packed->left--;
    return true;
}

/* Advance to just after `key`. Returns false if it is absent. */
static bool find(PackedIter *packed, const Shape *shape, Slice key) {
    Slice string, value;
    double score;
    bool is_valid = true;
    while (is_valid && next_string(packed, &string)) {
        if (string.size == key.size && (key.size == 0 || string.data[key.size - 1] == key.data[key.size - 1])
            && memcmp(string.data, key.data, (size_t)key.size) == 0) {
            return true;
        }
        is_valid =
            shape->is_scored ? native_next_score(packed, &score) : shape->strings == 1 || next_string(packed, &value);
    }
    return false;
}

static PackedIter iter_edited(const Shape *shape) {
    const unsigned char *data = (const unsigned char *)edited.out.data;
    return (PackedIter){data + HEAD_BYTES, data + edited.out.size, edited.count * (size_t)shape->strings};
}

typedef struct {
    size_t added, changed;
} Changes;

/* Append a key, and return where its value of `value_bytes` goes. NULL if out of memory. */
static unsigned char *append(Slice key, size_t value_bytes) {
    unsigned char *data = splice(edited.out.size, 0, data_bytes(key) + value_bytes);
    if (data == NULL) {
        return NULL;
    }
    edited.count++;
    return put_string(data, key);
}

/* Set a member's score, and keep the entries in order. */
static bool put_scored(const Shape *shape, Scored new, Changes *changes) {
    PackedIter packed = iter_edited(shape);
    size_t size = data_bytes(new.member) + SCORE_BYTES, place = HEAD_BYTES, old_place = 0;
    Scored entry;
    for (const unsigned char *at = packed.at; native_next_scored(&packed, &entry); at = packed.at) {
        if (entry.member.size != new.member.size || compare_slices(entry.member, new.member) != 0) {
            place += compare_scored(entry, new) < 0 ? (size_t)(packed.at - at) : 0;
        } else if (entry.score == new.score) {
            return true;
        } else {
            old_place = (size_t)(at - (unsigned char *)edited.out.data);
        }
    }
    if (old_place != 0) {
        splice(old_place, size, 0);
        changes->changed++;
    } else {
        edited.count++;
        changes->added++;
    }
    unsigned char *data = splice(place, 0, size);
    if (data != NULL) {
        put_score(put_string(data, new.member), new.score + 0.0); /* a listpack has no negative zero */
    }
    return data != NULL;
}

/* -- Hashes, sets and sorted sets */

static Py_ssize_t limit(PyObject *argument) {
    return PyLong_CheckExact(argument) ? PyNumber_AsSsize_t(argument, NULL) : -1;
}

/* Start editing the key's value to add up to `more` entries. Returns false if the fast path does not apply. */
static bool begin_value(PyObject *database, PyObject *key, const Shape *shape, Py_ssize_t more,
                        Py_ssize_t entries_max) {
    Entry entry;
    bool fast_path;
    bool is_present = native_lookup(database, key, &entry, &fast_path);
    entries_max = entries_max < constants.PACKED_MAX_ELEMENTS ? entries_max : constants.PACKED_MAX_ELEMENTS;
    return fast_path && more > 0 && more <= ADDED_MAX_ELEMENTS && begin(shape, is_present ? &entry : NULL)
        && (Py_ssize_t)edited.count + more <= entries_max;
}

/* Store the value if it changed. Returns `result`, or None if the fast path does not apply. */
static PyObject *finish(PyObject *database, PyObject *key, Slice value, size_t changes, size_t result) {
    int done = edited.out.failed ? 0 : changes == 0 ? 1 : native_put_packed(database, key, value, (long long)changes);
    return done < 0 ? NULL : done == 0 ? Py_NewRef(Py_None) : PyLong_FromSize_t(result);
}

static bool are_short(PyObject *const *strings, Py_ssize_t count, Py_ssize_t value_max) {
    for (Py_ssize_t i = 0; i < count; i++) {
        if (!PyBytes_CheckExact(strings[i]) || PyBytes_GET_SIZE(strings[i]) > value_max) {
            return false;
        }
    }
    return true;
}

PyObject *packed_values_put_scores(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    const Shape shape = {constants.PACKED_SORTED_SET, 2, true};
    if (count != 5 || !PyList_CheckExact(args[1]) || !PyList_CheckExact(args[2]) || !PyBytes_CheckExact(args[0])) {
        return PyErr_Format(PyExc_TypeError, "expected put_scores(key, members, scores, entries_max, value_max_bytes)");
    }
    PyObject *const *members = &PyList_GET_ITEM(args[1], 0);
    Py_ssize_t given = PyList_GET_SIZE(args[1]);
    Changes changes = {0};
    bool fast_path = given == PyList_GET_SIZE(args[2]) && are_short(members, given, limit(args[4]))
        && begin_value(self, args[0], &shape, given, limit(args[3]));
    for (Py_ssize_t i = 0; fast_path && i < given; i++) {
        PyObject *score = PyList_GET_ITEM(args[2], i);
        fast_path = PyFloat_CheckExact(score)
            && put_scored(&shape, (Scored){PyFloat_AS_DOUBLE(score), slice_of(members[i])}, &changes);
    }
    return !fast_path
        ? Py_NewRef(Py_None)
        : finish(self, args[0], end(&shape, true, edited.count), changes.added + changes.changed, changes.added);
}

/* Skip `count` members of a sorted set, and return the address of the next one. */
static const unsigned char *skip_scored(PackedIter *packed, Py_ssize_t count) {
    for (Scored skipped; count > 0 && native_next_scored(packed, &skipped);) {
        count--;
    }
    return packed->at;
}

PyObject *packed_values_remove_ranks(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    const Shape shape = {constants.PACKED_SORTED_SET, 2, true};
    Py_ssize_t start = count == 3 ? limit(args[1]) : -1, stop = count == 3 ? limit(args[2]) : -1;
    if (start < 0 || stop < start || !PyBytes_CheckExact(args[0])) {
        return PyErr_Format(PyExc_TypeError, "expected remove_ranks(key, start, stop)");
    }
    Entry entry;
    size_t removed = (size_t)(stop - start);
    bool fast_path, is_present = native_lookup(self, args[0], &entry, &fast_path);
    if (!is_present || !fast_path || !begin(&shape, &entry) || (size_t)stop > edited.count || removed == edited.count) {
        Py_RETURN_NONE;
    }
    PackedIter packed = iter_edited(&shape);
    const unsigned char *first = skip_scored(&packed, start), *last = skip_scored(&packed, stop - start);
    splice((size_t)(first - (unsigned char *)edited.out.data), (size_t)(last - first), 0);
    return finish(self, args[0], end(&shape, true, edited.count - removed), removed, removed);
}

/* -- Lists. The elements are followed by the list's size as a listpack. */

static size_t number_bytes(uint64_t number) {
    return number < 0x80 ? 1 : number <= 0xFF ? 2 : 3;
}

/* Write a msgpack integer of up to 65,535. */
static void put_number(unsigned char *at, uint64_t number) {
    size_t size = number_bytes(number);
    if (size > 1) {
        *at++ = size == 2 ? 0xCC : 0xCD;
    }
    for (; size > 1; size--) {
        *at++ = (unsigned char)(number >> (8 * (size - 2)));
    }
    if (number < 0x80) {
        *at = (unsigned char)number;
    }
}

/* Remove the trailing size from the edit buffer. Returns false if its encoding is unexpected. */
static bool take_number(uint64_t *number) {
    const unsigned char *data = (const unsigned char *)edited.out.data, *last = data + edited.out.size;
    PackedIter packed = {data + HEAD_BYTES, last, edited.count};
    Slice string;
    while (packed.left > 0) {
        if (!native_next_packed(&packed, &string)) {
            return false;
        }
    }
    size_t size = (size_t)(last - packed.at);
    *number = size <= 2 ? last[-1] : (uint64_t)last[-2] << 8 | last[-1];
    edited.out.size -= size;
    return size == number_bytes(*number);
}

static uint64_t listpack_bytes(Slice string) {
    return (uint64_t)string.size + (string.size < constants.LONG_MIN_BYTES ? 2 : 4);
}

PyObject *packed_values_push(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    const Shape shape = {constants.PACKED_LIST, 1, false};
    if (count != 4 || !PyList_CheckExact(args[1]) || !PyBytes_CheckExact(args[0])) {
        return PyErr_Format(PyExc_TypeError, "expected push(key, elements, at_head, fill)");
    }
    PyObject *const *elements = &PyList_GET_ITEM(args[1], 0);
    Py_ssize_t given = PyList_GET_SIZE(args[1]);
    bool fast_path = limit(args[3]) < 0 && !PyErr_Occurred() && are_short(elements, given, constants.ANY_FITS_BYTES)
        && begin_value(self, args[0], &shape, given, PUSHED_MAX_ELEMENTS);
    uint64_t size_bytes = (uint64_t)constants.HEADER_BYTES;
    if (fast_path && edited.count > 0) {
        edited.count--;
        fast_path = take_number(&size_bytes);
    }
    for (Py_ssize_t i = 0; fast_path && i < given; i++) {
        Slice element = slice_of(elements[i]);
        unsigned char *data = splice(args[2] == Py_True ? HEAD_BYTES : edited.out.size, 0, data_bytes(element));
        fast_path = data != NULL;
        if (fast_path) {
            put_string(data, element);
            edited.count++;
            size_bytes += listpack_bytes(element);
        }
    }
    unsigned char *last = fast_path && size_bytes <= (uint64_t)constants.ANY_FITS_BYTES
        ? splice(edited.out.size, 0, number_bytes(size_bytes))
        : NULL;
    if (last == NULL) {
        Py_RETURN_NONE;
    }
    put_number(last, size_bytes);
    return finish(self, args[0], end(&shape, false, edited.count + 1), (size_t)given, edited.count);
}

PyObject *packed_values_trim(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    const Shape shape = {constants.PACKED_LIST, 1, false};
    Py_ssize_t start = count == 3 ? limit(args[1]) : -1, stop = count == 3 ? limit(args[2]) : -1;
    if (start < 0 || stop < 0 || !PyBytes_CheckExact(args[0])) {
        return PyErr_Format(PyExc_TypeError, "expected trim(key, start, stop)");
    }
    Entry entry;
    bool fast_path, is_present = native_lookup(self, args[0], &entry, &fast_path);
    if (!is_present || !fast_path || !begin(&shape, &entry) || start >= stop || (size_t)stop >= edited.count) {
        Py_RETURN_NONE;
    }
    PackedIter packed = iter_edited(&shape);
    size_t length = edited.count - 1, skipped_bytes = 0;
    uint64_t size_bytes = (uint64_t)constants.HEADER_BYTES;
    Slice element;
    for (Py_ssize_t at = 0; at < stop && native_next_packed(&packed, &element); at++) {
        skipped_bytes += at < start ? data_bytes(element) : 0;
        size_bytes += at < start ? 0 : listpack_bytes(element);
    }
    edited.out.size = (size_t)(packed.at - (unsigned char *)edited.out.data);
    splice(HEAD_BYTES, skipped_bytes, 0);
    unsigned char *last = size_bytes <= UINT16_MAX ? splice(edited.out.size, 0, number_bytes(size_bytes)) : NULL;
    if (last == NULL) {
        Py_RETURN_NONE;
    }
    put_number(last, size_bytes);
    size_t kept = (size_t)(stop - start);
    int done = native_put_packed(self, args[0], end(&shape, false, kept + 1), (long long)(length - kept));
    return done < 0 ? NULL : done == 0 ? Py_NewRef(Py_None) : PyLong_FromSize_t(length - kept);
}

/* -- Reading */

static bool iter_packed_object(PyObject *object, ElementIter *strings) {
    Entry value = {0};
    native_describe(object, &value);
    return value.kind == KIND_PACKED && value.string.size > 0 && native_iter_packed(strings, value.string);
}

/* A packed argument. `stamps` is NULL unless it is a hash with field TTLs. */
typedef struct {
    Shape shape;
    PackedIter packed;
    size_t count;
    const unsigned char *stamps;
} View;

static bool open_view(PyObject *object, View *view) {
    ElementIter strings;
    if (!iter_packed_object(object, &strings)) {
        return false;
    }
    Py_ssize_t form = PyUnicode_1BYTE_DATA(object)[0];
    bool is_scored = form == constants.PACKED_SORTED_SET, has_stamps = form == constants.PACKED_EXPIRING_HASH;
    bool is_map = is_scored || has_stamps || form == constants.PACKED_HASH;
    *view = (View){{has_stamps ? constants.PACKED_HASH : form, 1 + is_map, is_scored},
                   strings.packed,
                   strings.packed.left >> is_map};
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

static PyObject *packed_length(PyObject *module, PyObject *value) {
    View view;
    if (!open_view(value, &view)) {
        return PyErr_Format(PyExc_TypeError, "expected length_of(packed)");
    }
    return PyLong_FromSize_t(
        view.count - (view.shape.form == constants.PACKED_LIST || view.shape.form == constants.PACKED_QUICKLIST));
}

static PyObject *packed_find(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    Slice string;
    double score;
    if (count != 2 || !PyBytes_CheckExact(args[1]) || !open_view(args[0], &view)) {
        return PyErr_Format(PyExc_TypeError, "expected packed_find(packed, key)");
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

static PyObject *packed_first_expiry(PyObject *module, PyObject *value) {
    View view;
    return open_view(value, &view) ? PyLong_FromLongLong(first_stamp(view.stamps, 0, view.count))
                                   : PyErr_Format(PyExc_TypeError, "expected first_expiry_in(packed)");
}

static PyObject *packed_strings(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    ElementIter strings;
    Py_ssize_t start = count == 3 ? limit(args[1]) : -1, stop = count == 3 ? limit(args[2]) : -1;
    if (start < 0 || stop < start || !iter_packed_object(args[0], &strings) || (size_t)stop > strings.packed.left) {
        return PyErr_Format(PyExc_TypeError, "expected packed_strings(packed, start, stop)");
    }
    PyObject *found = PyList_New(stop - start);
    for (Py_ssize_t at = 0; found != NULL && at < stop; at++) {
        Slice string;
        if (!next_string(&strings.packed, &string)) {
            Py_SETREF(found, PyErr_Format(PyExc_TypeError, "element %zd is not a string", at));
        } else if (at >= start
                   && (PyList_GET_ITEM(found, at - start) = PyBytes_FromStringAndSize(string.data, string.size))
                       == NULL) {
            Py_CLEAR(found);
        }
    }
    return found;
}

/* Return the cell of an open-addressing table that holds a string, or the empty one where it belongs. */
static Slice *cell_for(Slice *table, size_t mask, Slice string) {
    for (size_t at = (size_t)native_hash(string);; at++) {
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
    for (Slice member; next_string(&view.packed, &member);) {
        *cell_for(table, mask, member) = member;
    }
    for (Py_ssize_t i = 0; found != NULL && i < Py_SIZE(args[0]); i++) {
        PyObject *member = PyList_GET_ITEM(args[0], i);
        if ((cell_for(table, mask, slice_of(member))->data != NULL) == (args[2] == Py_True)
            && PyList_Append(found, member) < 0) {
            Py_CLEAR(found);
        }
    }
    return found;
}

static PyObject *packed_count_before(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    ElementIter strings;
    Scored bound, entry;
    bool inclusive;
    if (count == 2 && IS(args[0], sorted_set)) {
        return native_call(args[0], name_count_before, args[1], NULL);
    }
    if (count != 2 || !iter_packed_object(args[0], &strings) || !native_read_bound(args[1], &bound, &inclusive)) {
        return PyErr_Format(PyExc_TypeError, "expected count_before(ranking, bound)");
    }
    size_t before = 0;
    while (native_next_scored(&strings.packed, &entry) && compare_scored(entry, bound) < inclusive) {
        before++;
    }
    return PyLong_FromSize_t(before);
}

static PyObject *packed_ranked(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    ElementIter strings;
    Py_ssize_t start = count == 3 ? limit(args[1]) : -1, stop = count == 3 ? limit(args[2]) : -1;
    if (start < 0 || stop < start || !iter_packed_object(args[0], &strings) || (size_t)stop > strings.packed.left / 2) {
        return PyErr_Format(PyExc_TypeError, "expected packed_ranked(packed, start, stop)");
    }
    skip_scored(&strings.packed, start);
    PyObject *members = PyList_New(stop - start), *scores = PyList_New(stop - start);
    for (Py_ssize_t at = 0; members != NULL && scores != NULL && at < stop - start; at++) {
        Scored entry;
        if (!native_next_scored(&strings.packed, &entry)) {
            Py_SETREF(members, PyErr_Format(PyExc_TypeError, "element %zd has no score", start + at));
        } else if ((PyList_GET_ITEM(scores, at) = PyFloat_FromDouble(entry.score)) == NULL
                   || (PyList_GET_ITEM(members, at) = PyBytes_FromStringAndSize(entry.member.data, entry.member.size))
                       == NULL) {
            Py_CLEAR(members);
        }
    }
    return Py_BuildValue("(NN)", members, scores);
}

/* -- Edited copies. Each function takes a packed value and a list of strings, and returns None if it does not apply. */

/* Copy the value into the edit buffer. */
static bool begin_copy(PyObject *const *args, Py_ssize_t string_max, View *view) {
    if (!open_view(args[0], view) || view->count > ENTRIES_MAX || !PyList_CheckExact(args[1])
        || Py_SIZE(args[1]) > ADDED_MAX_ELEMENTS * view->shape.strings
        || !are_short(PySequence_Fast_ITEMS(args[1]), Py_SIZE(args[1]), string_max) || !begin(&view->shape, NULL)) {
        return false;
    }
    edited.count = view->count;
    native_put(&edited.out, view->packed.at, (size_t)(view->packed.end - view->packed.at));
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

/* Return (copy, count). Steals `copy`. */
static PyObject *with_count(PyObject *copy, size_t count) {
    PyObject *number = copy == NULL ? NULL : PyLong_FromSize_t(count);
    PyObject *pair = number == NULL ? NULL : PyTuple_Pack(2, copy, number);
    Py_XDECREF(copy);
    Py_XDECREF(number);
    return pair;
}

/* Set a field, and its expiry time unless that is NULL. Returns false if out of memory. */
static bool put_field(const Shape *shape, Slice key, Slice value, const Py_ssize_t *when_ms) {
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
    if (when_ms != NULL) {
        memcpy(edited.stamps[position], when_ms, STAMP_BYTES);
    }
    return at != NULL && put_string(at, value);
}

static bool add_member(const Shape *shape, Slice member) {
    PackedIter packed = iter_edited(shape);
    long long number;
    return (shape->form != constants.PACKED_INTSET || native_int64(member.data, member.size, &number))
        && (find(&packed, shape, member) || append(member, 0) != NULL);
}

static PyObject *packed_with_entries(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 5 || !begin_copy(args, limit(args[3]), &view)) {
        Py_RETURN_NONE;
    }
    Py_ssize_t entries_max = Py_MIN(limit(args[2]), ENTRIES_MAX), when_ms = limit(args[4]), width = view.shape.strings;
    bool fits = Py_SIZE(args[1]) <= entries_max * width;
    for (Py_ssize_t i = 0; fits && i + width <= Py_SIZE(args[1]); i += width) {
        PyObject *const *entry = &PyList_GET_ITEM(args[1], i);
        fits = width == 1
            ? add_member(&view.shape, slice_of(entry[0]))
            : put_field(&view.shape, slice_of(entry[0]), slice_of(entry[1]), args[4] == Py_None ? NULL : &when_ms);
    }
    if (!fits || (Py_ssize_t)edited.count > entries_max) {
        Py_RETURN_NONE;
    }
    return with_count(end_copy(view.shape, view.stamps != NULL || when_ms != NO_TTL), edited.count - view.count);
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
    return with_count(end_copy(view.shape, view.stamps != NULL), view.count - edited.count);
}

static PyObject *packed_with_expiry(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    View view;
    if (count != 3 || !begin_copy(args, PY_SSIZE_T_MAX, &view)) {
        Py_RETURN_NONE;
    }
    for (Py_ssize_t i = 0, when_ms = limit(args[2]); i < Py_SIZE(args[1]); i++) {
        PackedIter packed = view.packed;
        if (find(&packed, &view.shape, slice_of(PyList_GET_ITEM(args[1], i)))) {
            memcpy(edited.stamps[position_of(&packed, view.count)], &when_ms, STAMP_BYTES);
        }
    }
    return end_copy(view.shape, true);
}

PyMethodDef native_packed_functions[] = {
    {"packed_strings", (PyCFunction)packed_strings, METH_FASTCALL},
    {"packed_filter", (PyCFunction)packed_filter, METH_FASTCALL},
    {"packed_expiry", (PyCFunction)packed_expiry, METH_FASTCALL},
    {"packed_with_entries", (PyCFunction)packed_with_entries, METH_FASTCALL},
    {"packed_without_entries", (PyCFunction)packed_without_entries, METH_FASTCALL},
    {"packed_with_expiry", (PyCFunction)packed_with_expiry, METH_FASTCALL},
    {"packed_first_expiry", packed_first_expiry, METH_O},
    {"packed_length", packed_length, METH_O},
    {"packed_count_before", (PyCFunction)packed_count_before, METH_FASTCALL},
    {"packed_ranked", (PyCFunction)packed_ranked, METH_FASTCALL},
    {"packed_find", (PyCFunction)packed_find, METH_FASTCALL},
    {NULL},
};
