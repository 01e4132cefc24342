/* Fast paths of SortedSet and ScoreIndex (node/values/sorted_set.py, score_index.py).

   They apply while the encoding, the type of mapping and the number of blocks stay the same. Python splits and merges
   blocks. */

#include "../native.h"
#include <math.h>

/* A validated view of a ScoreIndex's slots. */

typedef struct {
    PyObject *self;
    PyObject *scores, *members;         /* one item per block */
    PyObject *max_scores, *max_members; /* the last entry of each block */
    Py_ssize_t blocks;
} Index;

static bool open_index(PyObject *self, Index *index) {
    PyObject *lists[] = {
        FIELD(self, score_index, _scores),
        FIELD(self, score_index, _members),
        FIELD(self, score_index, _max_scores),
        FIELD(self, score_index, _max_members),
    };
    for (size_t i = 0; i < Py_ARRAY_LENGTH(lists); i++) {
        if (lists[i] == NULL || !PyList_CheckExact(lists[i])
            || PyList_GET_SIZE(lists[i]) != PyList_GET_SIZE(lists[0])) {
            return false;
        }
    }
    *index = (Index){self, lists[0], lists[1], lists[2], lists[3], PyList_GET_SIZE(lists[0])};
    return true;
}

/* One block of an index. Its score buffer is pinned until `close_block`. */
typedef struct {
    PyObject *array, *members;
    Py_buffer view;
    const double *score;
    Py_ssize_t size;
} Block;

static void close_block(Block *block) {
    PyBuffer_Release(&block->view);
}

static bool open_block(const Index *index, Py_ssize_t at, Block *block) {
    block->array = PyList_GET_ITEM(index->scores, at);
    block->members = PyList_GET_ITEM(index->members, at);
    if (!PyList_CheckExact(block->members) || PyObject_GetBuffer(block->array, &block->view, PyBUF_SIMPLE) < 0) {
        PyErr_Clear();
        return false;
    }
    block->score = block->view.buf;
    block->size = PyList_GET_SIZE(block->members);
    if (block->size == 0 || block->view.len != block->size * (Py_ssize_t)sizeof(double)) {
        close_block(block);
        return false;
    }
    return true;
}

/* -- Searching */

static int compare(PyObject *one, PyObject *other) {
    Py_ssize_t one_size = PyBytes_GET_SIZE(one), other_size = PyBytes_GET_SIZE(other);
    Py_ssize_t common = one_size < other_size ? one_size : other_size;
    int order = memcmp(PyBytes_AS_STRING(one), PyBytes_AS_STRING(other), (size_t)common);
    return order != 0 ? order : (one_size > other_size) - (one_size < other_size);
}

/* Return the first index in [low, high) whose member is at least `member`, or -1 if a member is not bytes. */
static Py_ssize_t first_member(PyObject *members, Py_ssize_t low, Py_ssize_t high, PyObject *member) {
    while (low < high) {
        Py_ssize_t middle = low + (high - low) / 2;
        PyObject *other = PyList_GET_ITEM(members, middle);
        if (!PyBytes_CheckExact(other)) {
            return -1;
        }
        if (compare(other, member) < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

/* Return the block for an entry, the number of blocks if it sorts after all of them, or -1 on an unexpected type. */
static Py_ssize_t find_block(const Index *index, double score, PyObject *member) {
    Py_ssize_t low = 0, high = index->blocks, after = index->blocks;
    while (low < high) {
        Py_ssize_t middle = low + (high - low) / 2;
        PyObject *maximum = PyList_GET_ITEM(index->max_scores, middle);
        if (!PyFloat_CheckExact(maximum)) {
            return -1;
        }
        if (PyFloat_AS_DOUBLE(maximum) < score) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    if (low == index->blocks) {
        return low;
    }
    PyObject *reached = PyList_GET_ITEM(index->max_scores, low);
    if (!PyFloat_CheckExact(reached)) {
        return -1;
    }
    if (PyFloat_AS_DOUBLE(reached) != score) {
        return low;
    }
    Py_ssize_t first = low;
    while (low < after) {
        Py_ssize_t middle = low + (after - low) / 2;
        PyObject *maximum = PyList_GET_ITEM(index->max_scores, middle);
        if (!PyFloat_CheckExact(maximum)) {
            return -1;
        }
        if (PyFloat_AS_DOUBLE(maximum) > score) {
            after = middle;
        } else {
            low = middle + 1;
        }
    }
    return first_member(index->max_members, first, after, member);
}

/* Return the entry's position or insertion point in a block, or -1 on an unexpected type. */
static Py_ssize_t find_offset(const Block *block, double score, PyObject *member) {
    Py_ssize_t low = 0, high = block->size;
    while (low < high) {
        Py_ssize_t middle = low + (high - low) / 2;
        if (block->score[middle] < score) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    if (low == block->size || block->score[low] != score) {
        return low;
    }
    Py_ssize_t first = low;
    Py_ssize_t after = block->size;
    while (low < after) {
        Py_ssize_t middle = low + (after - low) / 2;
        if (block->score[middle] > score) {
            after = middle;
        } else {
            low = middle + 1;
        }
    }
    return first_member(block->members, first, after, member);
}

/* -- Modification */

static int call_with(PyObject *self, PyObject *name, Py_ssize_t first, Py_ssize_t second) {
    PyObject *one = PyLong_FromSsize_t(first);
    PyObject *other = PyLong_FromSsize_t(second);
    PyObject *done = one == NULL || other == NULL ? NULL : native_call(self, name, one, other);
    Py_XDECREF(one);
    Py_XDECREF(other);
    Py_XDECREF(done);
    return done == NULL ? -1 : 0;
}

/* Update the size, and the rank tree if it has been built. */
static int count(const Index *index, Py_ssize_t at, int change) {
    if (native_add(&FIELD(index->self, score_index, _size), change) < 0) {
        return -1;
    }
    return FIELD(index->self, score_index, _tree) == Py_None ? 0 : call_with(index->self, name__adjust, at, change);
}

static int replace_item(PyObject *list, Py_ssize_t at, PyObject *item) {
    return PyList_SetItem(list, at, Py_NewRef(item));
}

static int insert_score(PyObject *array, Py_ssize_t offset, PyObject *score) {
    PyObject *place = PyLong_FromSsize_t(offset);
    PyObject *done = place == NULL ? NULL : native_call(array, name_insert, place, score);
    Py_XDECREF(place);
    Py_XDECREF(done);
    return done == NULL ? -1 : 0;
}

static PyObject *insert(PyObject *self, PyObject *member, PyObject *score) {
    Index index;
    Block block;
    if (!PyBytes_CheckExact(member) || !PyFloat_CheckExact(score) || !open_index(self, &index) || index.blocks == 0) {
        return native_fallback(ORIGINAL(score_index_insert), self, member, score);
    }
    Py_ssize_t at = find_block(&index, PyFloat_AS_DOUBLE(score), member);
    bool is_last = at == index.blocks;
    at -= is_last;
    if (at < 0 || !open_block(&index, at, &block)) {
        return native_fallback(ORIGINAL(score_index_insert), self, member, score);
    }
    Py_ssize_t offset = is_last ? block.size : find_offset(&block, PyFloat_AS_DOUBLE(score), member);
    close_block(&block);
    if (offset < 0 || block.size >= constants.BLOCK_MAX_ENTRIES) {
        return native_fallback(ORIGINAL(score_index_insert), self, member, score);
    }
    if (insert_score(block.array, offset, score) < 0 || PyList_Insert(block.members, offset, member) < 0) {
        return NULL;
    }
    if (is_last && (replace_item(index.max_scores, at, score) < 0 || replace_item(index.max_members, at, member) < 0)) {
        return NULL;
    }
    if (count(&index, at, 1) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

PyObject *score_index_insert(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "expected insert(member, score)");
        return NULL;
    }
    return insert(self, args[0], args[1]);
}

/* Whether a block with `left` entries stays as it is, without being deleted or merged with a neighbor. */
static bool needs_no_merge(const Index *index, Py_ssize_t at, Py_ssize_t left) {
    if (left == 0 || left >= constants.BLOCK_MIN_ENTRIES) {
        return left != 0;
    }
    for (Py_ssize_t neighbor = at - 1; neighbor <= at + 1; neighbor += 2) {
        if (neighbor >= 0 && neighbor < index->blocks) {
            PyObject *members = PyList_GET_ITEM(index->members, neighbor);
            if (!PyList_CheckExact(members) || left + PyList_GET_SIZE(members) <= constants.JOINED_MAX_ENTRIES) {
                return false;
            }
        }
    }
    return true;
}

/* Remove an entry. `block` describes the block before the removal, and `left_max` is its second-highest score. */
static int remove_at(const Index *index, Py_ssize_t at, Py_ssize_t offset, const Block *block, double left_max) {
    if (PySequence_DelItem(block->array, offset) < 0 || PySequence_DelItem(block->members, offset) < 0) {
        return -1;
    }
    if (offset == block->size - 1) {
        PyObject *maximum = PyFloat_FromDouble(left_max);
        PyObject *member = PyList_GET_ITEM(block->members, offset - 1);
        if (maximum == NULL || PyList_SetItem(index->max_scores, at, maximum) < 0
            || replace_item(index->max_members, at, member) < 0) {
            return -1;
        }
    }
    return count(index, at, -1);
}

static PyObject *remove_entry(PyObject *self, PyObject *member, PyObject *score) {
    Index index;
    Block block;
    if (!PyBytes_CheckExact(member) || !PyFloat_CheckExact(score) || !open_index(self, &index)) {
        return native_fallback(ORIGINAL(score_index_remove), self, member, score);
    }
    Py_ssize_t at = find_block(&index, PyFloat_AS_DOUBLE(score), member);
    if (at < 0 || at == index.blocks || !open_block(&index, at, &block)) {
        return native_fallback(ORIGINAL(score_index_remove), self, member, score);
    }
    Py_ssize_t offset = find_offset(&block, PyFloat_AS_DOUBLE(score), member);
    bool is_present = offset >= 0 && offset < block.size && block.score[offset] == PyFloat_AS_DOUBLE(score)
        && compare(PyList_GET_ITEM(block.members, offset), member) == 0;
    double left_max = block.score[block.size > 1 ? block.size - 2 : 0];
    close_block(&block);
    if (!is_present || !needs_no_merge(&index, at, block.size - 1)) {
        return native_fallback(ORIGINAL(score_index_remove), self, member, score);
    }
    if (remove_at(&index, at, offset, &block, left_max) < 0) {
        return NULL;
    }
    Py_RETURN_NONE;
}

PyObject *score_index_remove(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "expected remove(member, score)");
        return NULL;
    }
    return remove_entry(self, args[0], args[1]);
}

PyObject *score_index_pop_first(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    Index index;
    Block block;
    if (!open_index(self, &index) || index.blocks == 0 || !open_block(&index, 0, &block)) {
        return native_fallback(ORIGINAL(score_index_pop_first), self, NULL, NULL);
    }
    double score = block.score[0];
    close_block(&block);
    if (!needs_no_merge(&index, 0, block.size - 1)) {
        return native_fallback(ORIGINAL(score_index_pop_first), self, NULL, NULL);
    }
    PyObject *pair = PyTuple_New(2);
    PyObject *number = PyFloat_FromDouble(score);
    if (pair == NULL || number == NULL) {
        Py_XDECREF(pair);
        Py_XDECREF(number);
        return NULL;
    }
    PyTuple_SET_ITEM(pair, 0, Py_NewRef(PyList_GET_ITEM(block.members, 0)));
    PyTuple_SET_ITEM(pair, 1, number);
    if (remove_at(&index, 0, 0, &block, score) < 0) {
        Py_CLEAR(pair);
    }
    return pair;
}

/* -- SortedSet */

PyObject *sorted_set_pop_lowest(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    PyObject *index = FIELD(self, sorted_set, _index);
    PyObject *scores = FIELD(self, sorted_set, scores);
    if (!IS(index, score_index) || native_mapping_size(scores) <= 0) {
        return native_fallback(ORIGINAL(sorted_set_pop_lowest), self, NULL, NULL);
    }
    PyObject *pair = score_index_pop_first(index, NULL);
    if (pair != NULL && native_delete(scores, PyTuple_GET_ITEM(pair, 0)) < 0) {
        Py_CLEAR(pair);
    }
    return pair;
}

PyObject *sorted_set_remove(PyObject *self, PyObject *member) {
    PyObject *scores = FIELD(self, sorted_set, scores);
    PyObject *index = FIELD(self, sorted_set, _index);
    bool fast_path = index == Py_None || IS(index, score_index);
    PyObject *score = fast_path ? native_mapping_get(scores, member, &fast_path) : NULL;
    if (!fast_path) {
        return native_fallback(ORIGINAL(sorted_set_remove), self, member, NULL);
    }
    if (score == NULL) {
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_False);
    }
    PyObject *done = native_delete(scores, member) < 0 ? NULL
        : index == Py_None                             ? Py_NewRef(Py_None)
                                                       : remove_entry(index, member, score);
    Py_DECREF(score);
    Py_XDECREF(done);
    return done == NULL ? NULL : Py_NewRef(Py_True);
}

/* Whether an entry can be added without converting the mapping or building an index. */
static bool can_add_in_place(PyObject *scores, PyObject *index) {
    Py_ssize_t size = native_mapping_size(scores);
    return (IS(index, score_index) || (index == Py_None && size < constants.UNORDERED_MAX_ENTRIES))
        && native_mapping_has_capacity(scores);
}

/* Update the index after a score change. `before` is NULL for a new member. */
static int reorder(PyObject *index, PyObject *member, PyObject *before, PyObject *score) {
    if (index == Py_None) {
        return 0;
    }
    PyObject *done = before == NULL ? Py_NewRef(Py_None) : remove_entry(index, member, before);
    if (done != NULL) {
        Py_DECREF(done);
        done = insert(index, member, score);
    }
    Py_XDECREF(done);
    return done == NULL ? -1 : 0;
}

/* Python handles negative zero, which a listpack cannot store. */
static bool is_negative_zero(PyObject *score) {
    return PyFloat_AS_DOUBLE(score) == 0 && signbit(PyFloat_AS_DOUBLE(score));
}

PyObject *sorted_set_put(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "expected put(member, score)");
        return NULL;
    }
    PyObject *member = args[0], *score = args[1];
    PyObject *scores = FIELD(self, sorted_set, scores);
    PyObject *index = FIELD(self, sorted_set, _index);
    bool fast_path = PyFloat_CheckExact(score) && !is_negative_zero(score) && native_mapping_size(scores) >= 0
        && can_add_in_place(scores, index);
    PyObject *before = NULL;
    int done = fast_path ? native_mapping_put(scores, member, score, false, &before, &fast_path) : PUT_FAILED;
    if (!fast_path) {
        return native_fallback(ORIGINAL(sorted_set_put), self, member, score);
    }
    bool is_same =
        before != NULL && PyFloat_CheckExact(before) && PyFloat_AS_DOUBLE(before) == PyFloat_AS_DOUBLE(score);
    if (is_same && is_negative_zero(before)) { /* -0 equals 0, so restore the old score */
        done = native_mapping_put(scores, member, before, false, NULL, &fast_path);
    }
    if (done == PUT_FAILED || (!is_same && reorder(index, member, before, score) < 0)) {
        Py_XDECREF(before);
        return NULL;
    }
    return before == NULL ? Py_NewRef(Py_None) : before;
}
