/* Fast paths of Hash, List and Set (node/values/), for writes that change neither the encoding nor the type of
   mapping. */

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

static bool at_most(PyObject *limit, Py_ssize_t value) {
    int overflow;
    long long bound = PyLong_CheckExact(limit) ? PyLong_AsLongLongAndOverflow(limit, &overflow) : -1;
    return value <= bound;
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
        int done = native_mapping_put(mapping, item[0], width == 2 ? item[1] : Py_None, false, NULL, &fast_path);
        if (done == PUT_FAILED || !fast_path) {
            return fast_path ? NULL : PyErr_Format(PyExc_TypeError, "expected a list of bytes");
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

/* Push an element with the deque method `name`. Python takes over when the list must check its size limits. */
static PyObject *push(PyObject *original, PyObject *self, PyObject *const *args, Py_ssize_t count, PyObject *name) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "expected append(element, fill)");
        return NULL;
    }
    PyObject *items = FIELD(self, list, items);
    PyObject *size = FIELD(self, list, size_bytes);
    PyObject *limit = FIELD(self, list, _check_at_bytes);
    bool fast_path = PyBytes_CheckExact(args[0]) && PyLong_CheckExact(args[1]) && !at_most(args[1], 0) && items != NULL
        && size != NULL && limit != NULL;
    Py_ssize_t length = fast_path ? PyBytes_GET_SIZE(args[0]) : 0;
    long long size_bytes = fast_path ? PyLong_AsLongLong(size) : -1;
    if (!fast_path || size_bytes < 0 || !at_most(limit, size_bytes + length)) {
        PyErr_Clear();
        return native_fallback_args(original, self, args, count);
    }
    PyObject *done = native_call(items, name, args[0], NULL);
    if (done == NULL) {
        return NULL;
    }
    Py_DECREF(done);
    size = PyLong_FromLongLong(size_bytes + length + (length < 64 ? 2 : 4)); /* listpack overhead */
    if (size == NULL) {
        return NULL;
    }
    store(&FIELD(self, list, size_bytes), size);
    Py_ssize_t entries = PyObject_Size(items), hidden = PyLong_AsSsize_t(FIELD(self, list, hidden));
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(entries + hidden);
}

PyObject *list_append(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    return push(ORIGINAL(list_append), self, args, count, name_append);
}

PyObject *list_appendleft(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    return push(ORIGINAL(list_appendleft), self, args, count, name_appendleft);
}
