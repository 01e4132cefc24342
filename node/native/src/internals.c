/* Read-only access to private CPython structs, and the self-checks that flags it.

   A forked snapshot process reads arrays without taking references, because changing a reference count
   copies the page. CPython has no public API for that. If a self-check fails, the extension refuses to load. */

#include "rdb/rdb.h"

typedef struct {
    PyVarObject head;
    double *items;
} Array;

static PyTypeObject *array_type;

const double *native_array_items(PyObject *array) {
    return Py_IS_TYPE(array, array_type) ? ((const Array *)array)->items : NULL;
}

/* -- Self-checks */

static PyTypeObject *import_type(const char *module_name, const char *name) {
    PyObject *module = PyImport_ImportModule(module_name);
    PyObject *type = module == NULL ? NULL : PyObject_GetAttrString(module, name);
    Py_XDECREF(module);
    return (PyTypeObject *)type;
}

static bool check_array(void) {
    PyObject *array = PyObject_CallFunction((PyObject *)array_type, "s(dd)", "d", 0.5, 1.5);
    Py_buffer view;
    bool ok = array != NULL && PyObject_GetBuffer(array, &view, PyBUF_SIMPLE) == 0;
    if (ok) {
        ok = Py_SIZE(array) == 2 && native_array_items(array) == view.buf;
        PyBuffer_Release(&view);
    }
    Py_XDECREF(array);
    return ok;
}

/* native_append changes the size of a bytearray in place. */
static bool check_bytearray(void) {
    PyObject *array = PyByteArray_FromStringAndSize("before", 6), *expected = PyBytes_FromString("before-new");
    bool ok = array != NULL && expected != NULL && native_append(array, (Slice){"-", 1}, 8) == 0
        && native_append(array, (Slice){"new", 3}, 0) == 0 && PyObject_RichCompareBool(array, expected, Py_EQ) == 1;
    Py_XDECREF(array);
    Py_XDECREF(expected);
    return ok;
}

/* CompactDict hashes raw bytes and expects the result of hash(). A build with Py_HASH_CUTOFF differs for short keys. */
static bool check_hash(void) {
    PyObject *key = PyBytes_FromString("k");
    bool ok = key != NULL && PyObject_Hash(key) == native_hash(slice_of(key));
    Py_XDECREF(key);
    return ok;
}

/* is_zero compares by identity, and int_of and native_add access digits. */
static bool check_int(void) {
    PyObject *large = PyLong_FromLongLong(LLONG_MAX), *zero = large == NULL ? NULL : PyNumber_Subtract(large, large);
    bool ok = is_zero(zero) && native_add(&large, -5) == 0 && PyLong_AsLongLong(large) == LLONG_MAX - 5;
    for (long long value = 1; ok && value < LLONG_MAX / 9; value *= -3) {
        ok = native_store_number(&large, value) == 0 && int_of(large) == value;
    }
    Py_XDECREF(large);
    Py_XDECREF(zero);
    return ok;
}

bool native_check_internals(void) {
    if (Py_Version >> 16 != PY_VERSION_HEX >> 16) {
        PyErr_Format(PyExc_ImportError, "it was compiled for Python %d.%d", PY_MAJOR_VERSION, PY_MINOR_VERSION);
        return false;
    }
    if (!(array_type = import_type("array", "array"))) {
        return false;
    }
    static const struct {
        const char *name;
        bool (*passes)(void);
    } checks[] = {{"array", check_array}, {"bytearray", check_bytearray}, {"hash", check_hash}, {"int", check_int}};
    for (size_t i = 0; i < Py_ARRAY_LENGTH(checks); i++) {
        if (!checks[i].passes()) {
            PyErr_Format(PyExc_ImportError, "this Python's %s implementation failed the self-check", checks[i].name);
            return false;
        }
    }
    return true;
}
