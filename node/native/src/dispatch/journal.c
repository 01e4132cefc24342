/* Journal.append (node/storage/journal/journal.py). If the backlog is the only subscriber, a command is encoded directly into its
   last block. */

#include "../native.h"

/* Return the backlog (borrowed) if it is the journal's only subscriber, else NULL. */
static PyObject *sole_backlog(PyObject *journal) {
    PyObject *subscribers = FIELD(journal, journal, subscribers);
    if (PyList_GET_SIZE(subscribers) != 1) {
        return NULL;
    }
    PyObject *backlog = PyList_GET_ITEM(subscribers, 0);
    return IS(backlog, backlog) ? backlog : NULL;
}

static int wake_readers(PyObject *backlog) {
    if (FIELD(backlog, backlog, quiet) == Py_False) {
        return 0;
    }
    store(&FIELD(backlog, backlog, quiet), Py_NewRef(Py_False));
    return status_of(PyObject_CallNoArgs(FIELD(backlog, backlog, _on_data)));
}

/* Encode a command and pass it to each subscriber. */
static int emit(PyObject *journal, PyObject *index, PyObject *entry) {
    PyObject *backlog = sole_backlog(journal);
    Py_ssize_t size = backlog == NULL
        ? 0
        : native_append_command(FIELD(backlog, backlog, _tail), entry, int_of(FIELD(backlog, backlog, _block_bytes)));
    if (size > 0) {
        return native_add(&FIELD(journal, journal, offset), size) < 0 ? -1 : wake_readers(backlog);
    }
    PyErr_Clear(); /* A failed allocation is tried again. */
    PyObject *data = native_encode_message(NULL, entry);
    int result = data == NULL ? -1 : native_add(&FIELD(journal, journal, offset), PyBytes_GET_SIZE(data));
    /* A subscriber can replace either of these. */
    PyObject *subscribers = Py_NewRef(FIELD(journal, journal, subscribers));
    PyObject *offset = Py_XNewRef(FIELD(journal, journal, offset));
    for (Py_ssize_t i = 0; result == 0 && i < PyList_GET_SIZE(subscribers); i++) {
        PyObject *stack[] = {PyList_GET_ITEM(subscribers, i), data, offset, index, entry};
        result = status_of(PyObject_VectorcallMethod(name_journal_entry, stack, 5, NULL));
    }
    Py_XDECREF(offset);
    Py_DECREF(subscribers);
    Py_XDECREF(data);
    return result;
}

PyObject *journal_append(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        return PyErr_Format(PyExc_TypeError, "expected append(database, args)");
    }
    PyObject *held =
        FIELD(self, journal, active) == Py_True && PyList_CheckExact(args[1]) ? FIELD(self, journal, held) : NULL;
    int result;
    if (held == Py_None && int_of(args[0]) == int_of(FIELD(self, journal, database))) {
        result = emit(self, args[0], args[1]);
    } else if (held != NULL && PyList_CheckExact(held)) {
        result = native_append_item(held, PyTuple_Pack(2, args[0], args[1]));
    } else {
        return native_fallback_args(ORIGINAL(journal_append), self, args, count);
    }
    if (result == 0) {
        Py_RETURN_NONE;
    }
    PyObject *error = native_take_error(), *returned = native_call(self, name__panic, error, NULL);
    Py_DECREF(error);
    return returned;
}
