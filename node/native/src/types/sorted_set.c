/* Fast paths of SortedSet and ScoreIndex (node/storage/types/sorted_set/value.py, score_index.py).

   They apply while the encoding, the type of mapping and the number of blocks stay the same. Python splits and merges
   blocks. */

#include "../rdb/rdb.h"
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

/* One block of an index. `score` is valid until the block changes. */
typedef struct {
    PyObject *array, *members;
    const double *score;
    Py_ssize_t size;
} Block;

static bool open_block(const Index *index, Py_ssize_t at, Block *block) {
    block->array = PyList_GET_ITEM(index->scores, at);
    block->members = PyList_GET_ITEM(index->members, at);
    block->score = native_array_items(block->array);
    block->size = PyList_CheckExact(block->members) ? PyList_GET_SIZE(block->members) : 0;
    return block->score != NULL && block->size > 0 && block->size == Py_SIZE(block->array);
}

/* -- Searching */

bool native_read_bound(PyObject *tuple, Scored *bound, bool *inclusive) {
    if (!PyTuple_CheckExact(tuple) || PyTuple_GET_SIZE(tuple) != 3) {
        return false;
    }
    PyObject *score = PyTuple_GET_ITEM(tuple, 0), *member = PyTuple_GET_ITEM(tuple, 1);
    bound->score = PyFloat_CheckExact(score) ? PyFloat_AS_DOUBLE(score) : NAN;
    bound->member = PyBytes_CheckExact(member) ? slice_of(member) : (Slice){NULL, 0};
    *inclusive = PyTuple_GET_ITEM(tuple, 2) == Py_True;
    return (PyFloat_CheckExact(score) || score == Py_None) && (PyBytes_CheckExact(member) || member == Py_None);
}

/* Count the entries before a bound, or return -1 on an unexpected type. Their scores are in `scores` or, if that is
   NULL, in the list `floats`. A member is only read if the scores do not decide, which saves a cache miss. */
static inline Py_ssize_t bisect(const double *scores, PyObject *floats, PyObject *members, Scored bound,
                                bool inclusive) {
    Py_ssize_t low = 0, high = PyList_GET_SIZE(members);
    while (low < high) {
        Py_ssize_t middle = low + (high - low) / 2;
        if (scores == NULL && !PyFloat_CheckExact(PyList_GET_ITEM(floats, middle))) {
            return -1;
        }
        double score = scores != NULL ? scores[middle] : PyFloat_AS_DOUBLE(PyList_GET_ITEM(floats, middle));
        int order = (score > bound.score) - (score < bound.score);
        if (order == 0 && bound.member.data != NULL) {
            if (!PyBytes_CheckExact(PyList_GET_ITEM(members, middle))) {
                return -1;
            }
            order = compare_slices(slice_of(PyList_GET_ITEM(members, middle)), bound.member);
        }
        if (order < inclusive) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

/* Find the block and the offset of a bound, which may be the end of the last block. Returns -1 instead of the offset if
   the index is empty or has an unexpected type. */
static Py_ssize_t locate(const Index *index, Scored bound, bool inclusive, Py_ssize_t *at, Block *block) {
    *at = bisect(NULL, index->max_scores, index->max_members, bound, inclusive);
    bool is_last = *at == index->blocks;
    *at -= is_last;
    if (*at < 0 || !open_block(index, *at, block)) {
        return -1;
    }
    return is_last ? block->size : bisect(block->score, NULL, block->members, bound, inclusive);
}

/* Like `locate`, for the arguments of ScoreIndex.insert and remove. */
static Py_ssize_t locate_entry(PyObject *self, PyObject *member, PyObject *score, Index *index, Py_ssize_t *at,
                               Block *block) {
    bool fast_path = PyBytes_CheckExact(member) && PyFloat_CheckExact(score) && open_index(self, index);
    return fast_path ? locate(index, (Scored){PyFloat_AS_DOUBLE(score), slice_of(member)}, false, at, block) : -1;
}

/* Return the block with a rank, which becomes the offset in it. Returns -1 if Python must build the Fenwick tree. */
static Py_ssize_t locate_rank(const Index *index, Py_ssize_t *rank) {
    PyObject *tree = FIELD(index->self, score_index, _tree);
    Py_ssize_t at = 0, last = index->blocks - 1;
    Py_ssize_t before_last =
        PyLong_AsSsize_t(FIELD(index->self, score_index, _size)) - Py_SIZE(PyList_GET_ITEM(index->members, last));
    if (*rank >= before_last) {
        *rank -= before_last;
        return last;
    }
    if (!PyList_CheckExact(tree)) {
        return *rank < Py_SIZE(PyList_GET_ITEM(index->members, 0)) ? 0 : -1;
    }
    for (Py_ssize_t step = (Py_ssize_t)1 << (63 - __builtin_clzll((size_t)Py_SIZE(tree) | 1)); step > 0; step /= 2) {
        Py_ssize_t entries = at + step < Py_SIZE(tree) ? PyLong_AsSsize_t(PyList_GET_ITEM(tree, at + step)) : *rank + 1;
        if (entries <= *rank) {
            at += step;
            *rank -= entries;
        }
    }
    return at;
}

/* Return the members or the scores with ranks in [start, stop), or None if the fast path does not apply. */
static PyObject *read_ranks(PyObject *self, PyObject *const *args, Py_ssize_t count, bool reads_scores) {
    PyObject *object = FIELD(self, sorted_set, _index);
    Index index;
    Block block;
    if (count != 2 || !IS(object, score_index) || !open_index(object, &index) || index.blocks == 0) {
        Py_RETURN_NONE;
    }
    Py_ssize_t offset = PyLong_AsSsize_t(args[0]), wanted = PyLong_AsSsize_t(args[1]) - offset;
    PyObject *found = PyErr_Occurred() ? NULL : PyList_New(Py_MAX(wanted, 0));
    for (Py_ssize_t at = locate_rank(&index, &offset), done = 0; found != NULL && done < wanted; at++, offset = 0) {
        if (offset < 0 || at < 0 || at >= index.blocks || !open_block(&index, at, &block)) {
            Py_DECREF(found);
            Py_RETURN_NONE;
        }
        for (; found != NULL && offset < block.size && done < wanted; offset++) {
            PyObject *item = reads_scores ? PyFloat_FromDouble(block.score[offset])
                                          : Py_NewRef(PyList_GET_ITEM(block.members, offset));
            if ((PyList_GET_ITEM(found, done++) = item) == NULL) {
                Py_CLEAR(found);
            }
        }
    }
    return found;
}

PyObject *sorted_set_members(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *found = read_ranks(self, args, count, false);
    if (found == Py_None) {
        Py_SETREF(found, native_fallback_args(ORIGINAL(sorted_set_members), self, args, count));
    }
    return found;
}

PyObject *sorted_set_ranked(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *members = read_ranks(self, args, count, false);
    if (members == Py_None) {
        Py_DECREF(members);
        return native_fallback_args(ORIGINAL(sorted_set_ranked), self, args, count);
    }
    return members == NULL ? NULL : native_pair(members, read_ranks(self, args, count, true));
}

/* -- Modification */

/* Update the size, and the Fenwick tree if it has been built. */
static int count(const Index *index, Py_ssize_t at, int change) {
    PyObject *tree = FIELD(index->self, score_index, _tree);
    Py_ssize_t size = tree != NULL && PyList_CheckExact(tree) ? PyList_GET_SIZE(tree) : 0;
    for (at++; at < size; at += at & -at) {
        if (native_add(&PyList_GET_ITEM(tree, at), change) < 0) {
            return -1;
        }
    }
    return native_add(&FIELD(index->self, score_index, _size), change);
}

static int insert_score(PyObject *array, Py_ssize_t offset, PyObject *score) {
    PyObject *place = PyLong_FromSsize_t(offset);
    PyObject *done = place == NULL ? NULL : native_call(array, name_insert, place, score);
    Py_XDECREF(place);
    return status_of(done);
}

static PyObject *insert(PyObject *self, PyObject *member, PyObject *score) {
    Index index;
    Block block;
    Py_ssize_t at, offset = locate_entry(self, member, score, &index, &at, &block);
    if (offset < 0 || block.size >= constants.BLOCK_MAX_ENTRIES) {
        return native_fallback(ORIGINAL(score_index_insert), self, member, score);
    }
    if (insert_score(block.array, offset, score) < 0 || PyList_Insert(block.members, offset, member) < 0) {
        return NULL;
    }
    if (offset == block.size) {
        store_ref(&PyList_GET_ITEM(index.max_scores, at), score);
        store_ref(&PyList_GET_ITEM(index.max_members, at), member);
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

/* Remove an entry from a block that has at least two. */
static int remove_at(const Index *index, Py_ssize_t at, Py_ssize_t offset, const Block *block) {
    double left_max = block->score[block->size - 2];
    if (PySequence_DelItem(block->array, offset) < 0 || PySequence_DelItem(block->members, offset) < 0) {
        return -1;
    }
    if (offset == block->size - 1) {
        PyObject *maximum = PyFloat_FromDouble(left_max);
        PyObject *member = PyList_GET_ITEM(block->members, offset - 1);
        if (maximum == NULL || PyList_SetItem(index->max_scores, at, maximum) < 0
            || PyList_SetItem(index->max_members, at, Py_NewRef(member)) < 0) {
            return -1;
        }
    }
    return count(index, at, -1);
}

static PyObject *remove_entry(PyObject *self, PyObject *member, PyObject *score) {
    Index index;
    Block block;
    Py_ssize_t at, offset = locate_entry(self, member, score, &index, &at, &block);
    bool is_present = offset >= 0 && offset < block.size && block.score[offset] == PyFloat_AS_DOUBLE(score)
        && compare_slices(slice_of(PyList_GET_ITEM(block.members, offset)), slice_of(member)) == 0;
    if (!is_present || !needs_no_merge(&index, at, block.size - 1)) {
        return native_fallback(ORIGINAL(score_index_remove), self, member, score);
    }
    if (remove_at(&index, at, offset, &block) < 0) {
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

/* -- SortedSet */

static bool has_one_score(const Index *index) {
    Block first, last;
    return index->blocks > 0 && open_block(index, 0, &first) && open_block(index, index->blocks - 1, &last)
        && first.score[0] == last.score[last.size - 1];
}

PyObject *sorted_set_count_before(PyObject *self, PyObject *argument) {
    PyObject *object = FIELD(self, sorted_set, _index);
    Index index;
    Block block;
    Scored bound;
    bool inclusive;
    bool fast_path = IS(object, score_index) && open_index(object, &index)
        && native_read_bound(argument, &bound, &inclusive) && (!isnan(bound.score) || has_one_score(&index));
    Py_ssize_t at, rank = fast_path ? locate(&index, bound, inclusive, &at, &block) : -1;
    if (rank < 0) {
        return native_fallback(ORIGINAL(sorted_set_count_before), self, argument, NULL);
    }
    PyObject *tree = FIELD(object, score_index, _tree);
    if (at == index.blocks - 1) {
        rank += PyLong_AsSsize_t(FIELD(object, score_index, _size)) - block.size;
    } else if (at > 0 && (tree == NULL || !PyList_CheckExact(tree) || PyList_GET_SIZE(tree) <= at)) {
        return native_fallback(ORIGINAL(sorted_set_count_before), self, argument, NULL); /* which builds the tree */
    } else {
        for (; at > 0; at &= at - 1) {
            rank += PyLong_AsSsize_t(PyList_GET_ITEM(tree, at));
        }
    }
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(rank);
}

PyObject *sorted_set_pop_lowest(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    PyObject *object = FIELD(self, sorted_set, _index), *scores = FIELD(self, sorted_set, scores);
    Index index;
    Block block;
    if (!IS(object, score_index) || native_mapping_size(scores) <= 0 || !open_index(object, &index) || index.blocks == 0
        || !open_block(&index, 0, &block) || !needs_no_merge(&index, 0, block.size - 1)) {
        return native_fallback(ORIGINAL(sorted_set_pop_lowest), self, NULL, NULL);
    }
    PyObject *pair = native_pair(Py_NewRef(PyList_GET_ITEM(block.members, 0)), PyFloat_FromDouble(block.score[0]));
    if (pair != NULL && (remove_at(&index, 0, 0, &block) < 0 || native_delete(scores, PyTuple_GET_ITEM(pair, 0)) < 0)) {
        Py_CLEAR(pair);
    }
    return pair;
}

PyObject *sorted_set_remove(PyObject *self, PyObject *member) {
    PyObject *scores = FIELD(self, sorted_set, scores);
    PyObject *index = FIELD(self, sorted_set, _index);
    PyObject *score = native_mapping_get(scores, member);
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
    if (before != NULL && status_of(remove_entry(index, member, before)) < 0) {
        return -1;
    }
    return status_of(insert(index, member, score));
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
    if (!PyBytes_CheckExact(member) || !PyFloat_CheckExact(score) || is_negative_zero(score)
        || !can_add_in_place(scores, index)) {
        return native_fallback(ORIGINAL(sorted_set_put), self, member, score);
    }
    PyObject *before = NULL;
    int done = native_mapping_put(scores, member, score, false, &before);
    bool is_same =
        before != NULL && PyFloat_CheckExact(before) && PyFloat_AS_DOUBLE(before) == PyFloat_AS_DOUBLE(score);
    if (is_same && is_negative_zero(before)) { /* -0 equals 0, so restore the old score */
        done = native_mapping_put(scores, member, before, false, NULL);
    }
    if (done == PUT_FAILED || (!is_same && reorder(index, member, before, score) < 0)) {
        Py_XDECREF(before);
        return NULL;
    }
    return before == NULL ? Py_NewRef(Py_None) : before;
}

bool native_are_pairs(PyObject *pairs) {
    bool fits = PyList_CheckExact(pairs);
    for (Py_ssize_t i = 0; fits && i < Py_SIZE(pairs); i++) {
        PyObject *pair = PyList_GET_ITEM(pairs, i);
        fits = PyTuple_CheckExact(pair) && Py_SIZE(pair) == 2 && PyFloat_CheckExact(PyTuple_GET_ITEM(pair, 0))
            && PyBytes_CheckExact(PyTuple_GET_ITEM(pair, 1));
    }
    return fits;
}

PyObject *sorted_set_update(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 3 || !native_are_pairs(args[0]) || !has_encoding(FIELD(self, sorted_set, encoding), "skiplist")) {
        return native_fallback_args(ORIGINAL(sorted_set_update), self, args, count);
    }
    size_t added = 0, changed = 0;
    for (Py_ssize_t i = 0; i < Py_SIZE(args[0]); i++) {
        PyObject **pair = &PyTuple_GET_ITEM(PyList_GET_ITEM(args[0], i), 0);
        PyObject *before = sorted_set_put(self, (PyObject *[]){pair[1], pair[0]}, 2);
        if (before == NULL) {
            return NULL;
        }
        added += before == Py_None;
        changed += before == Py_None || PyFloat_AsDouble(before) != PyFloat_AS_DOUBLE(pair[0]);
        Py_DECREF(before);
    }
    return native_pair(PyLong_FromSize_t(added), PyLong_FromSize_t(changed));
}
