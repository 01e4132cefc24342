/* Outgoing.on_readable and Outgoing.flush (node/networking/outgoing.py).

   Plain: the connection is there, without TLS, and its socket takes all output. */

#include "native.h"
#include <errno.h>
#include <sys/socket.h>

#define READ_MAX_BYTES (64 * 1024)

/* The descriptor; -1 where it isn't plain. */
static int descriptor_of(PyObject *self) {
    PyObject *fd = FIELD(self, outgoing, fd);
    return IS(self, outgoing) && FIELD(self, outgoing, connected) == Py_True && fd != NULL && PyLong_CheckExact(fd)
        ? (int)PyLong_AsLong(fd) : -1;
}

PyObject *outgoing_on_readable(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    char data[READ_MAX_BYTES];
    int fd = descriptor_of(self);
    bool is_plain = fd >= 0 && FIELD(self, outgoing, _answer) == Py_None && constants.READ_BYTES <= READ_MAX_BYTES;
    PyObject *clock = is_plain ? PyObject_GetAttr(FIELD(self, outgoing, _server), name_clock) : NULL;
    Py_ssize_t size = IS(clock, clock) ? recv(fd, data, (size_t)constants.READ_BYTES, MSG_DONTWAIT) : -1;
    int error = errno;
    if (IS(clock, clock) && size < 0 && error != EAGAIN && error != EWOULDBLOCK && error != EINTR) { /* it says so once */
        Py_DECREF(clock);
        PyObject *number = PyLong_FromLong(error);
        PyObject *told = number == NULL ? NULL : native_call(self, name__read_failed, number, NULL);
        Py_XDECREF(number);
        return told;
    }
    if (size <= 0) {
        Py_XDECREF(clock);
        PyErr_Clear();
        return native_apply(ORIGINAL(outgoing_on_readable), self, NULL, NULL);
    }
    store(&FIELD(self, outgoing, last_heard_ms), Py_XNewRef(FIELD(clock, clock, now_ms)));
    Py_DECREF(clock);
    PyObject *came = PyBytes_FromStringAndSize(data, size), *owner = Py_NewRef(FIELD(self, outgoing, _owner));
    PyObject *result = came == NULL ? NULL : native_call(owner, name_on_data, came, NULL);
    Py_DECREF(owner);
    Py_XDECREF(came);
    return result;
}

PyObject *outgoing_flush(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    int fd = descriptor_of(self);
    PyObject *output = FIELD(self, outgoing, output), *limit = FIELD(self, outgoing, _output_max_bytes);
    PyObject *watching = FIELD(self, outgoing, _watching);
    if (fd < 0 || !PyByteArray_CheckExact(output) || PyByteArray_GET_SIZE(output) == 0 || PyLong_AsLongLong(limit) < 0
        || PyLong_AsLong(watching) != constants.READABLE || FIELD(self, outgoing, eager) != Py_False
        || FIELD(self, outgoing, reading) != Py_True) {
        return native_apply(ORIGINAL(outgoing_flush), self, NULL, NULL);
    }
    Py_ssize_t size = PyByteArray_GET_SIZE(output);
    Py_ssize_t sent = send(fd, PyByteArray_AS_STRING(output), (size_t)size, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (sent == size) {
        return native_clear(output) < 0 ? NULL : Py_NewRef(Py_None);
    }
    if (sent > 0 && PySequence_DelSlice(output, 0, sent) < 0) {
        return NULL;
    }
    return native_apply(ORIGINAL(outgoing_flush), self, NULL, NULL); /* the rest, or the error once more */
}
