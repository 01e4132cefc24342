/* The loop of the option parser. node/arguments/options.py builds its table of keywords. */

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

static PyObject *value_of(PyObject *options, PyObject *const *keyword, PyObject *const *args, Py_ssize_t count) {
    if (count == 0 && PyLong_Check(keyword[TAKES])) {
        return Py_NewRef(keyword[TAG]);
    }
    bool is_unparsed = count == 1 && keyword[PARSE] == (PyObject *)&PyBytes_Type;
    PyObject *value = is_unparsed ? Py_NewRef(args[0]) : PyObject_Vectorcall(keyword[PARSE], args, (size_t)count, NULL);
    if (value != NULL && keyword[TAG] != Py_None) {
        Py_SETREF(value, PyTuple_Pack(2, keyword[TAG], value));
    } else if (value != NULL && keyword[REPEATS] == Py_True) {
        PyObject *earlier = PyObject_GetAttr(options, keyword[ATTRIBUTE]);
        PyObject *all = PySequence_List(earlier);
        Py_SETREF(value, all == NULL || PyList_Append(all, value) < 0 ? NULL : Py_NewRef(all));
        Py_XDECREF(earlier);
        Py_XDECREF(all);
    }
    return value;
}

PyObject *native_parse_options(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t at = count == 4 ? PyLong_AsSsize_t(args[3]) : -1;
    if (at < 0 || !PyDict_CheckExact(args[1]) || !PyList_CheckExact(args[2])) {
        return PyErr_Format(PyExc_TypeError, "expected _parse_into(options, words, args, at)");
    }
    for (long given = 0; at < Py_SIZE(args[2]);) {
        PyObject *const *keyword = find_keyword(args[1], PyList_GET_ITEM(args[2], at));
        if (keyword == NULL || given & PyLong_AsLong(keyword[CONFLICTS])) {
            break;
        }
        PyObject *takes = keyword[TAKES];
        takes = PyLong_Check(takes) ? Py_NewRef(takes) : PyObject_CallFunction(takes, "On", args[2], at + 1);
        Py_ssize_t taken = takes == NULL ? -1 : PyNumber_AsSsize_t(takes, NULL);
        Py_XDECREF(takes);
        if (taken < 0 || taken >= Py_SIZE(args[2]) - at) {
            break;
        }
        PyObject *value = value_of(args[0], keyword, PySequence_Fast_ITEMS(args[2]) + at + 1, taken);
        bool failed = value == NULL || PyObject_SetAttr(args[0], keyword[ATTRIBUTE], value) < 0;
        Py_XDECREF(value);
        if (failed) {
            break;
        }
        given |= PyLong_AsLong(keyword[BIT]);
        at += 1 + taken;
    }
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(at);
}
