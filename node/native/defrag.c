/* A walk over data that moves their blocks out of sparse slabs (node/memory/defrag.py).

   Laws: an object moves only if the walk knows each reference to it, and only if it is of a type that nothing else has the address
   of. Nearly always that is a single reference. What has more isn't entered either, so the walk stays inside the data and
   meets no cycle. It runs between commands, when no C function has borrowed anything. */

#include "memory.h"

/* Whether all of an object behind its header are references: that of a Python class with `__slots__` and nothing else. */
static bool is_record(const PyTypeObject *type) {
    if (type->tp_dictoffset != 0 || type->tp_weaklistoffset != 0) {
        return false;
    }
    while (type->tp_traverse == hash_layout.type->tp_traverse) { /* one function serves all Python classes */
        type = type->tp_base;
    }
    return type == &PyBaseObject_Type;
}

static bool is_container(PyObject *object) {
    const PyTypeObject *type = Py_TYPE(object);
    return is_compact(object) || PyList_CheckExact(object) || PyTuple_CheckExact(object) || IS(object, deque)
        || IS(object, table) /* a record, too, but its base Generic is no Python class since 3.12 */
        || (PyDict_Check(object) && type->tp_dictoffset == 0 && type->tp_weaklistoffset == 0) || is_record(type);
}

static bool is_flat(PyObject *object) {
    return PyBytes_CheckExact(object) || PyFloat_CheckExact(object) || PyLong_CheckExact(object)
        || (PyUnicode_CheckExact(object) && PyUnicode_KIND(object) == PyUnicode_1BYTE_KIND && !PyUnicode_CHECK_INTERNED(object));
}

static PyObject *defragmented(PyObject *object) {
    if (!native_is_sparse(object)) {
        return object;
    }
    if (!PyObject_GC_IsTracked(object)) {
        return native_move(object);
    }
    PyObject_GC_UnTrack(object); /* the collector's list has its address */
    object = native_move(object);
    PyObject_GC_Track(object);
    return object;
}

/* The container is to be walked from there on. Without memory for that note it is left as it is. */
static void postpone(PyObject *pending, PyObject *container, size_t position) {
    PyObject *note = Py_BuildValue("On", container, (Py_ssize_t)position);
    if (note == NULL || PyList_Append(pending, note) < 0) {
        PyErr_Clear();
    }
    Py_XDECREF(note);
}

static void visit(PyObject **element, PyObject *pending) {
    PyObject *object = *element;
    if (object == NULL || Py_REFCNT(object) != 1) {
        return;
    }
    if (is_flat(object)) {
        *element = defragmented(object);
    } else if (PyByteArray_CheckExact(object) || IS(object, array)) {
        native_defragment_array(*element = defragmented(object));
    } else if (is_container(object)) {
        postpone(pending, *element = defragmented(object), 0);
    }
}

static size_t visit_some(PyObject **elements, size_t size, size_t first, size_t count, PyObject *pending) {
    for (size_t at = first; at < size && at < first + count; at++) {
        visit(&elements[at], pending);
    }
    return first + count < size ? first + count : 0;
}

/* list[at], or NULL: what is freed lazily is emptied in any order. */
static PyObject *item(PyObject *list, size_t at) {
    return list != NULL && PyList_CheckExact(list) && at < (size_t)PyList_GET_SIZE(list) ? PyList_GET_ITEM(list, at) : NULL;
}

/* Those partitions of a Table that stand in more than one place of its list. */
static size_t walk_partitions(PyObject *table, size_t first, size_t count, PyObject *pending) {
    for (size_t at = first; at < first + count; at++) {
        PyObject *partition = item(FIELD(table, table, _partitions), at), *depth = item(FIELD(table, table, _depths), at);
        if (partition == NULL || depth == NULL) {
            return 0;
        }
        if (Py_REFCNT(partition) > 1 && at >> PyLong_AsLong(depth) == 0) {
            postpone(pending, partition, 0);
        }
    }
    return first + count;
}

/* The members in one block of a sorted set's index. The scores may refer to the same object, and so may the maxima. */
static size_t walk_members(PyObject *set, size_t number) {
    PyObject *index = FIELD(set, sorted_set, _index), *scores = FIELD(set, sorted_set, scores);
    PyObject *block = IS(index, score_index) ? item(FIELD(index, score_index, _members), number) : NULL, *member;
    for (size_t at = 0; (member = item(block, at)) != NULL; at++) {
        if (!native_is_sparse(member)) {
            continue;
        }
        PyObject *maxima = FIELD(index, score_index, _max_members);
        const CompactDict *partition = native_compact_of(scores, member);
        void *key = partition != NULL ? native_compact_key_place(partition, member) : native_dict_key_place(scores, member);
        bool is_maximum = item(maxima, number) == member;
        if (Py_REFCNT(member) == 1 + (key != NULL) + is_maximum) {
            member = native_move(member);
            PyList_SET_ITEM(block, at, member);
            if (key != NULL) {
                memcpy(key, &member, sizeof member);
            }
            if (is_maximum) {
                PyList_SET_ITEM(maxima, number, member);
            }
        }
    }
    return block != NULL ? number + 1 : 0;
}

/* About `count` elements from `first` on: where to go on, 0 at the end. */
static size_t walk(PyObject *container, size_t first, size_t count, PyObject *pending) {
    if (is_compact(container)) {
        return native_defragment_compact(container, first, count, visit, pending);
    }
    if (PyDict_Check(container)) {
        return native_defragment_dict(container, first, count, visit, pending);
    }
    if (IS(container, deque)) {
        return native_defragment_deque(container, first, count, visit, pending);
    }
    if (PyList_CheckExact(container)) {
        PyListObject *list = (PyListObject *)container;
        list->ob_item = native_defragmented(list->ob_item);
    }
    if (PyList_CheckExact(container) || PyTuple_CheckExact(container)) {
        return visit_some(PySequence_Fast_ITEMS(container), (size_t)Py_SIZE(container), first, count, pending);
    }
    if (first == 0) {
        size_t slots = ((size_t)Py_TYPE(container)->tp_basicsize - sizeof(PyObject)) / sizeof(PyObject *);
        visit_some((PyObject **)(container + 1), slots, 0, slots, pending);
    }
    return IS(container, table) ? walk_partitions(container, first, count, pending)
        : IS(container, sorted_set) ? walk_members(container, first) : 0;
}

static PyObject *defragment(PyObject *module, PyObject *args) {
    PyObject *pending, *container;
    Py_ssize_t count, first, size;
    long long duration_ns;
    if (!PyArg_ParseTuple(args, "O!nL", &PyList_Type, &pending, &count, &duration_ns)) {
        return NULL;
    }
    long long ends_ns = native_now_ns() + duration_ns;
    while ((size = PyList_GET_SIZE(pending)) > 0) {
        PyObject *note = PyList_GET_ITEM(pending, size - 1);
        if (!PyArg_ParseTuple(note, "On", &container, &first) || !is_container(container) || first < 0 || count < 1) {
            return PyErr_Format(PyExc_TypeError, "defragment([(container, position)], count, duration_ns)");
        }
        /* The rest of the container keeps its place below its elements: the list is as long as the data are deep. */
        size_t next = walk(container, (size_t)first, (size_t)count, pending);
        PyObject *rest = next == 0 ? PyList_New(0) : Py_BuildValue("[(On)]", container, (Py_ssize_t)next);
        bool failed = rest == NULL || PyList_SetSlice(pending, size - 1, size, rest) < 0;
        Py_XDECREF(rest);
        if (failed) {
            return NULL;
        }
        if (native_now_ns() >= ends_ns) {
            break;
        }
    }
    Py_RETURN_NONE;
}

PyMethodDef native_defrag_functions[] = {
    {"defragment", defragment, METH_VARARGS,
     "defragment(pending, count, duration_ns): walk the (container, position) of that list, which keeps what is left. The "
     "clock is read after `count` elements."},
    {NULL},
};
