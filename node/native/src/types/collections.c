/* Fast paths of Hash, List and Set (node/storage/types/), for writes that change neither the encoding nor the type of
   mapping or the number of nodes. */

#include "../native.h"

PyObject *native_collection_mapping(PyObject *collection) {
    if (IS(collection, sorted_set)) {
        return FIELD(collection, sorted_set, scores);
    }
    if (IS(collection, set)) {
        return FIELD(collection, set, entries);
    }
    return IS(collection, hash) ? FIELD(collection, hash, fields) : NULL;
}

/* Store a list of keys (`width` 1) or of alternating keys and values (2), and return how many were new. */
static PyObject *update(PyObject *original, PyObject *self, PyObject *const *args, Py_ssize_t count, PyObject *encoding,
                        int width) {
    PyObject *mapping = native_collection_mapping(self);
    Py_ssize_t size = native_mapping_size(mapping), added = 0;
    bool fast_path = count == 2 && PyList_CheckExact(args[0]) && size >= 0 && has_encoding(encoding, "hashtable")
        && (IS(mapping, table) || size + Py_SIZE(args[0]) / width <= constants.DICT_MAX_ENTRIES);
    if (!fast_path) {
        return native_fallback_args(original, self, args, count);
    }
    for (Py_ssize_t i = 0; i + width <= Py_SIZE(args[0]); i += width) {
        PyObject *const *item = &PyList_GET_ITEM(args[0], i);
        if (!PyBytes_CheckExact(item[0])) {
            return PyErr_Format(PyExc_TypeError, "expected a list of bytes");
        }
        int done = native_mapping_put(mapping, item[0], width == 2 ? item[1] : Py_None, false, NULL);
        if (done == PUT_FAILED) {
            return NULL;
        }
        added += done == PUT_ADDED;
    }
    return PyLong_FromSsize_t(added);
}

PyObject *hash_update(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    return update(ORIGINAL(hash_update), self, args, count, FIELD(self, hash, encoding), 2);
}

PyObject *set_update(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    return update(ORIGINAL(set_update), self, args, count, FIELD(self, set, encoding), 1);
}

static Py_ssize_t entry_bytes(PyObject *element) {
    return PyBytes_GET_SIZE(element) + (PyBytes_GET_SIZE(element) < constants.LONG_MIN_BYTES ? 2 : 4);
}

Py_ssize_t native_listpack_bytes(PyObject *elements) {
    Py_ssize_t total = PyList_CheckExact(elements) ? 0 : -1;
    for (Py_ssize_t i = 0; total >= 0 && i < Py_SIZE(elements); i++) {
        total =
            PyBytes_CheckExact(PyList_GET_ITEM(elements, i)) ? total + entry_bytes(PyList_GET_ITEM(elements, i)) : -1;
    }
    return total;
}

/* Return the node at one end of a list (borrowed), or NULL if it is packed. */
static PyObject *end_node(PyObject *self, PyObject *left) {
    PyObject *nodes = FIELD(self, list, nodes);
    bool has_nodes = nodes != NULL && PyList_CheckExact(nodes) && Py_SIZE(nodes) > 0;
    PyObject *node = has_nodes ? PyList_GET_ITEM(nodes, left == Py_True ? 0 : Py_SIZE(nodes) - 1) : Py_None;
    return PyList_CheckExact(node) ? node : NULL;
}

/* Whether a list is certain to keep its encoding if its size changes by `change` bytes. */
static bool keeps_encoding(PyObject *self, Py_ssize_t change, PyObject *setting) {
    if (has_encoding(FIELD(self, list, encoding), "listpack") == (change < 0)) {
        return true;
    }
    Py_ssize_t fill = PyLong_AsSsize_t(setting), size = PyLong_AsSsize_t(FIELD(self, list, size_bytes)) + change;
    Py_ssize_t max_bytes = fill < 0 ? constants.ANY_FITS_BYTES << Py_MIN(-1 - fill, 4) : 0;
    return fill < 0 && (change < 0 ? size > max_bytes / 2 : size <= max_bytes);
}

static bool add_to_totals(PyObject *self, Py_ssize_t count, Py_ssize_t size) {
    return native_add(&FIELD(self, list, length), count) == 0 && native_add(&FIELD(self, list, size_bytes), size) == 0;
}

PyObject *list_push(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *node = count == 3 ? end_node(self, args[1]) : NULL;
    Py_ssize_t size = node == NULL ? -1 : native_listpack_bytes(args[0]);
    if (size < 0 || Py_SIZE(node) + Py_SIZE(args[0]) > constants.NODE_MAX_ELEMENTS
        || !keeps_encoding(self, size, args[2])) {
        return native_fallback_args(ORIGINAL(list_push), self, args, count);
    }
    for (Py_ssize_t i = 0; i < Py_SIZE(args[0]); i++) {
        if (PyList_Insert(node, args[1] == Py_True ? 0 : Py_SIZE(node), PyList_GET_ITEM(args[0], i)) < 0) {
            return NULL;
        }
    }
    return add_to_totals(self, Py_SIZE(args[0]), size) ? Py_NewRef(FIELD(self, list, length)) : NULL;
}

PyObject *list_pop(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *node = count == 2 ? end_node(self, args[0]) : NULL;
    Py_ssize_t at = node == NULL || Py_SIZE(node) < 2 ? -1 : args[0] == Py_True ? 0 : Py_SIZE(node) - 1;
    if (at < 0 || !keeps_encoding(self, -entry_bytes(PyList_GET_ITEM(node, at)), args[1])) {
        return native_fallback_args(ORIGINAL(list_pop), self, args, count);
    }
    PyObject *element = Py_NewRef(PyList_GET_ITEM(node, at));
    if (PySequence_DelItem(node, at) < 0 || !add_to_totals(self, -1, -entry_bytes(element))) {
        Py_CLEAR(element);
    }
    return element;
}
