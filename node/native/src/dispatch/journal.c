/* Propagation of a write to the replication backlog (node/dispatch/dispatcher.py, node/journal/).

   Fast path: a single command, with the backlog as the only subscriber. Outside a transaction, it is encoded directly
   into the backlog's last block if the journal has its database selected and there is no blocked client to wake. */

#include "../native.h"

/* Return the backlog (borrowed) if it is the journal's only subscriber, else NULL. */
static PyObject *sole_backlog(PyObject *journal) {
    PyObject *subscribers = FIELD(journal, journal, subscribers);
    if (FIELD(journal, journal, active) != Py_True || subscribers == NULL || !PyList_CheckExact(subscribers)
        || PyList_GET_SIZE(subscribers) != 1) {
        return NULL;
    }
    PyObject *backlog = PyList_GET_ITEM(subscribers, 0);
    PyObject *tail = IS(backlog, backlog) ? FIELD(backlog, backlog, _tail) : NULL;
    return tail != NULL && PyByteArray_CheckExact(tail) && FIELD(backlog, backlog, _on_data) != NULL ? backlog : NULL;
}

/* Whether the journal has the client's database selected. */
static bool is_selected(PyObject *journal, PyObject *client) {
    PyObject *database = FIELD(client, client, db);
    PyObject *index = IS(database, database) ? FIELD(database, database, index) : NULL;
    PyObject *selected = FIELD(journal, journal, database);
    if (index == selected) {
        return index != NULL;
    }
    int same = index == NULL || selected == NULL ? 0 : PyObject_RichCompareBool(index, selected, Py_EQ);
    if (same < 0) {
        PyErr_Clear();
    }
    return same > 0;
}

/* Return the command to propagate (borrowed): `args` or its rewritten form. NULL unless there certainly is
   exactly one. */
static PyObject *command_to_propagate(PyObject *client, PyObject *args) {
    PyObject *entry = FIELD(client, client, propagated);
    if (entry == Py_None) {
        PyObject *command = FIELD(client, client, command);
        entry = IS(command, command) && FIELD(command, command, is_write) == Py_True ? args : NULL;
    } else {
        entry =
            entry != NULL && PyList_CheckExact(entry) && PyList_GET_SIZE(entry) == 1 ? PyList_GET_ITEM(entry, 0) : NULL;
    }
    return entry != NULL && PyList_CheckExact(entry) ? entry : NULL;
}

/* Append a command to the backlog and return its size, or 0 if it does not fit in the last block. */
static Py_ssize_t append(PyObject *backlog, PyObject *entry) {
    PyObject *block = FIELD(backlog, backlog, _block_bytes);
    Py_ssize_t block_bytes = block == NULL ? 0 : PyLong_AsSsize_t(block);
    if (block_bytes == -1 && PyErr_Occurred()) {
        return -1;
    }
    return native_append_command(FIELD(backlog, backlog, _tail), entry, block_bytes);
}

/* Add a command to the open transaction, and return whether that succeeded. */
static bool hold(PyObject *journal, PyObject *client, PyObject *entry) {
    PyObject *item = PyTuple_Pack(2, FIELD(FIELD(client, client, db), database, index), entry);
    int failed = item == NULL || PyList_Append(FIELD(journal, journal, held), item) < 0;
    Py_XDECREF(item);
    if (failed) {
        return false;
    }
    store(&FIELD(client, client, waiting_offset), Py_NewRef(FIELD(journal, journal, offset)));
    store(&FIELD(client, client, propagated), Py_NewRef(Py_None));
    return true;
}

PyObject *native_propagate(PyObject *self, PyObject *client, PyObject *args) {
    PyObject *journal = FIELD(self, dispatcher, journal);
    PyObject *keyspace = FIELD(self, dispatcher, keyspace);
    PyObject *ready = IS(keyspace, keyspace) ? FIELD(keyspace, keyspace, ready) : NULL;
    PyObject *backlog = IS(journal, journal) ? sole_backlog(journal) : NULL;
    PyObject *entry = command_to_propagate(client, args);
    PyObject *held = backlog != NULL && entry != NULL ? FIELD(journal, journal, held) : NULL;
    if (held != NULL && PyList_CheckExact(held) && hold(journal, client, entry)) {
        Py_RETURN_NONE;
    }
    Py_ssize_t size = 0;
    if (held == Py_None && ready != NULL && PyDict_CheckExact(ready) && PyDict_GET_SIZE(ready) == 0
        && is_selected(journal, client)) {
        size = append(backlog, entry);
    }
    if (size <= 0) {
        PyErr_Clear(); /* If an allocation failed, Python retries it or exits. */
        return native_fallback(ORIGINAL(dispatcher__changed), self, client, args);
    }
    if (native_add(&FIELD(journal, journal, offset), size) < 0) {
        return NULL;
    }
    store(&FIELD(client, client, waiting_offset), Py_NewRef(FIELD(journal, journal, offset)));
    store(&FIELD(client, client, propagated), Py_NewRef(Py_None));
    if (FIELD(backlog, backlog, quiet) == Py_False) {
        Py_RETURN_NONE;
    }
    store(&FIELD(backlog, backlog, quiet), Py_NewRef(Py_False));
    return PyObject_CallNoArgs(FIELD(backlog, backlog, _on_data));
}

PyObject *dispatcher__changed(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !IS(args[0], client)) {
        PyErr_SetString(PyExc_TypeError, "expected _changed(client, args)");
        return NULL;
    }
    return native_propagate(self, args[0], args[1]);
}
