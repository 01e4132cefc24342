/* Sending the replication stream (node/replication/). A primary sends directly from the backlog's last block if the
   replica's offset is in it and no output is pending. */

#include "../native.h"
#include <sys/socket.h>

/* Return the connection (borrowed) of a streaming replica with no pending output, else NULL. */
static PyObject *drained_connection(PyObject *self) {
    PyObject *client = FIELD(self, replica_link, client);
    PyObject *connection = IS(client, client) ? FIELD(client, client, connection) : NULL;
    PyObject *out = IS(connection, connection) ? FIELD(client, client, out) : NULL;
    return out != NULL && PyByteArray_CheckExact(out) && PyByteArray_GET_SIZE(out) == 0
            && FIELD(self, replica_link, streaming) == Py_True && FIELD(connection, connection, closed) == Py_False
            && IS(FIELD(connection, connection, stats), stats)
        ? connection
        : NULL;
}

/* Return the position of a replication offset in the backlog's last block, or -1. Never raises. */
static Py_ssize_t position_in_tail(PyObject *backlog, PyObject *offset) {
    PyObject *starts = FIELD(backlog, backlog, _starts);
    PyObject *tail = FIELD(backlog, backlog, _tail);
    if (offset == NULL || !PyLong_CheckExact(offset) || starts == NULL || !PyList_CheckExact(starts)
        || PyList_GET_SIZE(starts) == 0 || tail == NULL || !PyByteArray_CheckExact(tail)) {
        return -1;
    }
    PyObject *last = PyList_GET_ITEM(starts, PyList_GET_SIZE(starts) - 1);
    long long position = PyLong_CheckExact(last) ? PyLong_AsLongLong(offset) - PyLong_AsLongLong(last) : -1;
    if (PyErr_Occurred()) {
        PyErr_Clear();
        return -1;
    }
    return position >= 0 && position <= PyByteArray_GET_SIZE(tail) ? (Py_ssize_t)position : -1;
}

/* Send a replica the rest of the backlog. Returns 1 if done, or 0 if Python must continue. */
static int push(PyObject *self, PyObject *backlog) {
    PyObject *connection = drained_connection(self);
    Py_ssize_t position = connection == NULL ? -1 : position_in_tail(backlog, FIELD(self, replica_link, next_offset));
    if (position < 0) {
        return 0;
    }
    PyObject *tail = FIELD(backlog, backlog, _tail);
    Py_ssize_t size = PyByteArray_GET_SIZE(tail) - position;
    if (size == 0) {
        return 1;
    }
    int fd = native_file_descriptor(connection);
    if (fd < 0 || size >= constants.STREAM_OUTPUT_HIGH_BYTES) {
        return 0;
    }
    Py_ssize_t sent = send(fd, PyByteArray_AS_STRING(tail) + position, (size_t)size, MSG_NOSIGNAL);
    if (sent <= 0) {
        return 0; /* Python will get the same error and handle it */
    }
    PyObject *stats = FIELD(connection, connection, stats);
    if (native_add(&FIELD(self, replica_link, next_offset), sent) < 0
        || native_add(&FIELD(FIELD(self, replica_link, client), client, net_output_bytes), sent) < 0
        || native_add(&FIELD(stats, stats, net_output_bytes), sent) < 0) {
        return -1;
    }
    return sent == size;
}

PyObject *replica_link_push(PyObject *self, PyObject *backlog) {
    int done = IS(backlog, backlog) ? push(self, backlog) : 0;
    if (done == 0) {
        return native_fallback(ORIGINAL(replica_link_push), self, backlog, NULL);
    }
    return done < 0 ? NULL : Py_NewRef(Py_None);
}

/* Returns 1 if every replica has been sent everything, else 0. No Python code runs, so `links` cannot change. */
static int push_to_all(PyObject *links, PyObject *backlog) {
    Py_ssize_t at = 0;
    PyObject *link;
    int all = 1;
    while (all > 0 && PyDict_Next(links, &at, NULL, &link)) {
        all = IS(link, replica_link) ? push(link, backlog) : 0;
    }
    return all;
}

PyObject *primary_side_flush(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    PyObject *backlog = FIELD(self, primary_side, backlog);
    PyObject *links = FIELD(self, primary_side, links);
    int all = 0;
    if (IS(backlog, backlog) && FIELD(self, primary_side, _acks_wanted) == Py_False && links != NULL
        && PyDict_CheckExact(links)) {
        store(&FIELD(backlog, backlog, quiet), Py_NewRef(Py_True));
        all = push_to_all(links, backlog);
    }
    if (all == 0) {
        return native_fallback(ORIGINAL(primary_side_flush), self, NULL, NULL);
    }
    return all < 0 ? NULL : Py_NewRef(Py_None);
}
