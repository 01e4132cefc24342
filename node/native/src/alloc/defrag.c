/* The dataset walk of active defragmentation (node/execution/memory/defrag.py).

   Only memory that the extension owns is moved: the entry blocks and cell arrays of CompactDicts. Python objects never
   move. The walk runs between commands, when no C function holds a pointer into an entry. */

#include "alloc.h"

/* Whether the object is a CompactDict or can lead to one. */
static bool is_container(PyObject *object) {
    return is_compact(object) || IS(object, table) || IS(object, expiry) || PyList_CheckExact(object)
        || PyDict_CheckExact(object);
}

void native_defrag_later(PyObject *pending, PyObject *object) {
    PyObject *mapping = native_collection_mapping(object);
    object = is_compact(mapping) || IS(mapping, table) ? mapping : object;
    if (object == NULL || !is_container(object) || (is_compact(object) && ((CompactDict *)object)->size == 0)) {
        return;
    }
    PyObject *item = Py_BuildValue("Oi", object, 0);
    if (item == NULL || PyList_Append(pending, item) < 0) {
        PyErr_Clear(); /* out of memory: skip this container */
    }
    Py_XDECREF(item);
}

/* Return list[at] or NULL. Lazy freeing may have emptied the list since the last step. */
static PyObject *get_item(PyObject *list, size_t at) {
    return list != NULL && PyList_CheckExact(list) && at < (size_t)PyList_GET_SIZE(list) ? PyList_GET_ITEM(list, at)
                                                                                         : NULL;
}

/* Queue the child at `*at` and advance. Returns false if there are no more. */
static bool queue_child(PyObject *container, Py_ssize_t *at, PyObject *pending) {
    PyObject *child = NULL;
    if (PyDict_CheckExact(container)) {
        PyDict_Next(container, at, NULL, &child);
    } else if (IS(container, table)) {
        size_t index = (size_t)(*at)++;
        PyObject *depth = get_item(FIELD(container, table, _depths), index);
        if (depth != NULL && index >> PyLong_AsLong(depth) != 0) {
            return true; /* this partition also has a lower index */
        }
        child = get_item(FIELD(container, table, _partitions), index);
    } else {
        child = get_item(container, (size_t)(*at)++);
    }
    native_defrag_later(pending, child);
    return child != NULL;
}

/* Process up to `count` elements starting at `at`. Returns the position to resume at, or 0 at the end. */
static Py_ssize_t walk(PyObject *container, Py_ssize_t at, Py_ssize_t count, PyObject *pending) {
    if (is_compact(container)) {
        return (Py_ssize_t)native_compact_defragment((CompactDict *)container, (size_t)at, (size_t)count, pending);
    }
    if (IS(container, expiry)) {
        native_defrag_later(pending, FIELD(container, expiry, _when));
        native_defrag_later(pending, FIELD(container, expiry, _buckets));
        return 0;
    }
    for (; count > 0; count--) {
        if (!queue_child(container, &at, pending)) {
            return 0;
        }
    }
    return at;
}

static PyObject *defragment(PyObject *module, PyObject *args) {
    PyObject *pending, *container;
    Py_ssize_t count, first, size;
    long long duration_ns;
    if (!PyArg_ParseTuple(args, "O!nL", &PyList_Type, &pending, &count, &duration_ns)) {
        return NULL;
    }
    long long deadline_ns = native_now_ns() + duration_ns;
    while ((size = PyList_GET_SIZE(pending)) > 0) {
        PyObject *item = PyList_GET_ITEM(pending, size - 1);
        if (!PyArg_ParseTuple(item, "On", &container, &first) || first < 0 || count < 1) {
            return PyErr_Format(PyExc_TypeError, "expected defragment([(container, position)], count, duration_ns)");
        }
        /* The rest of the container stays below its children on the stack, so the walk is depth-first. */
        Py_ssize_t next = walk(container, first, count, pending);
        PyObject *rest = next == 0 ? PyList_New(0) : Py_BuildValue("[(On)]", container, next);
        bool failed = rest == NULL || PyList_SetSlice(pending, size - 1, size, rest) < 0;
        Py_XDECREF(rest);
        if (failed) {
            return NULL;
        }
        if (native_now_ns() >= deadline_ns) {
            break;
        }
    }
    Py_RETURN_NONE;
}

PyMethodDef native_defrag_functions[] = {
    {"defragment", defragment, METH_VARARGS},
    {NULL},
};
