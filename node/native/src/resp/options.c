/* The loop of the option parser. node/protocol/arguments/options.py builds its table of keywords. */

#include "../native.h"

enum { ATTRIBUTE, TAG, PARSE, TAKES, REPEATS, BIT, CONFLICTS, KEYWORD_ITEMS }; /* as in `_Keyword` */
#define KEYWORD_MAX_BYTES 32

/* Return the items of an argument's `_Keyword` (borrowed), or NULL if it is not a keyword. */
static PyObject *const *find_keyword(PyObject *words, PyObject *arg) {
    if (!PyBytes_CheckExact(arg) || Py_SIZE(arg) > KEYWORD_MAX_BYTES) {
        return NULL;
    }
    PyObject *found = PyDict_GetItemWithError(words, arg);
    PyObject *upper = found == NULL ? PyBytes_FromStringAndSize(NULL, Py_SIZE(arg)) : NULL;
    for (Py_ssize_t i = 0; upper != NULL && i < Py_SIZE(arg); i++) {
        PyBytes_AS_STRING(upper)[i] = (char)Py_TOUPPER(PyBytes_AS_STRING(arg)[i]);
    }
    found = upper == NULL ? found : PyDict_GetItemWithError(words, upper);
    Py_XDECREF(upper);
    return found && PyTuple_CheckExact(found) && Py_SIZE(found) == KEYWORD_ITEMS ? &PyTuple_GET_ITEM(found, 0) : NULL;
}

static PyObject *value_of(PyObject *const *keyword, PyObject *const *args, Py_ssize_t count) {
    if (is_zero(keyword[TAKES])) {
        return Py_NewRef(keyword[TAG]);
    }
    bool is_unparsed = count == 1 && keyword[PARSE] == (PyObject *)&PyBytes_Type;
    PyObject *value = is_unparsed ? Py_NewRef(args[0]) : PyObject_Vectorcall(keyword[PARSE], args, (size_t)count, NULL);
    return keyword[TAG] == Py_None ? value : native_pair(Py_NewRef(keyword[TAG]), value);
}

static int assign(PyObject *options, PyObject *const *keyword, PyObject *value, bool is_first) {
    if (keyword[REPEATS] != Py_True) {
        return PyObject_GenericSetAttr(options, keyword[ATTRIBUTE], value);
    }
    PyObject *all = is_first ? PyList_New(0) : PyObject_GetAttr(options, keyword[ATTRIBUTE]);
    int result = all == NULL || PyList_Append(all, value) < 0 ? -1 : PyObject_SetAttr(options, keyword[ATTRIBUTE], all);
    Py_XDECREF(all);
    return result;
}

/* Return the number of arguments that follow a keyword, the first of them at `first`. */
static Py_ssize_t count_taken(PyObject *takes, PyObject *args, Py_ssize_t first) {
    if (PyLong_Check(takes)) {
        return int_of(takes);
    }
    PyObject *number = PyLong_FromSsize_t(first);
    Py_XSETREF(number, number == NULL ? NULL : PyObject_Vectorcall(takes, (PyObject *[]){args, number}, 2, NULL));
    Py_ssize_t taken = number == NULL ? -1 : int_of(number);
    Py_XDECREF(number);
    return taken;
}

/* Return the options, and set `*at` to the position after them. */
static PyObject *parse(PyObject *const *args, Py_ssize_t count, Py_ssize_t *at) {
    if (count != 3 || !PyType_Check(args[0]) || !PyList_CheckExact(args[1]) || (*at = int_of(args[2])) < 0) {
        return PyErr_Format(PyExc_TypeError, "expected (cls, args, first)");
    }
    PyObject *words = PyObject_GetAttr(args[0], name__words), *options = words ? PyObject_CallNoArgs(args[0]) : NULL;
    for (long long given = 0; options != NULL && *at < Py_SIZE(args[1]);) {
        PyObject *const *keyword = find_keyword(words, PyList_GET_ITEM(args[1], *at));
        bool is_allowed = keyword != NULL && !(given & int_of(keyword[CONFLICTS]));
        Py_ssize_t taken = is_allowed ? count_taken(keyword[TAKES], args[1], *at + 1) : -1;
        if (taken < 0 || taken >= Py_SIZE(args[1]) - *at) {
            break;
        }
        PyObject *value = value_of(keyword, PySequence_Fast_ITEMS(args[1]) + *at + 1, taken);
        if (value == NULL || assign(options, keyword, value, !(given & int_of(keyword[BIT]))) < 0) {
            Py_CLEAR(options);
        }
        Py_XDECREF(value);
        given |= int_of(keyword[BIT]);
        *at += 1 + taken;
    }
    Py_XDECREF(words);
    if (PyErr_Occurred()) {
        Py_CLEAR(options);
    }
    return options;
}

PyObject *native_parse_leading_options(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t at;
    PyObject *options = parse(args, count, &at);
    return options == NULL ? NULL : native_pair(options, PyLong_FromSsize_t(at));
}

PyObject *native_parse_options(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t at;
    PyObject *options = parse(args, count, &at);
    if (options != NULL && at < Py_SIZE(args[1])) {
        Py_CLEAR(options);
        PyObject *error = native_call(args[0], name_rejection, PyList_GET_ITEM(args[1], at), NULL);
        if (error != NULL) {
            PyErr_SetObject((PyObject *)Py_TYPE(error), error);
            Py_DECREF(error);
        }
    }
    return options;
}
