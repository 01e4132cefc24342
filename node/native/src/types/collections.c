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

/* Whether a hash of `size` fields keeps its encoding when one is added. */
static bool keeps_encoding(PyObject *self, Py_ssize_t size, PyObject *const *args) {
    if (has_encoding(FIELD(self, hash, encoding), "hashtable")) {
        return true;
    }
    return at_most(args[2], size + 1) && at_most(args[3], PyBytes_GET_SIZE(args[0]))
        && at_most(args[3], PyBytes_GET_SIZE(args[1]));
}

PyObject *hash_set(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 4) {
        PyErr_SetString(PyExc_TypeError, "expected set(field, value, entries_max, value_max_bytes)");
        return NULL;
    }
    PyObject *fields = FIELD(self, hash, fields);
    Py_ssize_t size = native_mapping_size(fields);
    bool fast_path = size >= 0 && native_mapping_has_capacity(fields) && PyBytes_CheckExact(args[0])
        && PyBytes_CheckExact(args[1]) && keeps_encoding(self, size, args);
    int done = fast_path ? native_mapping_put(fields, args[0], args[1], false, NULL, &fast_path) : PUT_FAILED;
    if (!fast_path) {
        return native_fallback_args(ORIGINAL(hash_set), self, args, count);
    }
    return done == PUT_FAILED ? NULL : PyBool_FromLong(done == PUT_ADDED);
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

PyObject *set_add(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "expected add(member, limits)");
        return NULL;
    }
    PyObject *entries = FIELD(self, set, entries);
    bool fast_path = native_mapping_size(entries) >= 0 && native_mapping_has_capacity(entries)
        && has_encoding(FIELD(self, set, encoding), "hashtable");
    int done = fast_path ? native_mapping_put(entries, args[0], Py_None, false, NULL, &fast_path) : PUT_FAILED;
    if (!fast_path) {
        return native_fallback_args(ORIGINAL(set_add), self, args, count);
    }
    return done == PUT_FAILED ? NULL : PyBool_FromLong(done == PUT_ADDED);
}

PyObject *set_pop(PyObject *self, PyObject *rng) {
    PyObject *entries = FIELD(self, set, entries);
    bool fast_path;
    PyObject *member = native_random_key(entries, rng, &fast_path);
    if (!fast_path) {
        return native_fallback(ORIGINAL(set_pop), self, rng, NULL);
    }
    if (member != NULL && native_delete(entries, member) < 0) {
        Py_CLEAR(member);
    }
    return member;
}
