/* TlsSocket.recv and send (client/transport/tls_socket.py).

   Plain: whole records come, and the socket takes all that is sent. The encryption is Python's ssl, called as Python does. */

#include "native.h"
#include <sys/socket.h>

#define RECORD_MAX_BYTES (16 * 1024) /* RFC 8446, 5.1 */

/* Whether a MemoryBIO is empty: 1 or 0, -1 with an exception. */
static int is_empty(PyObject *bio) {
    PyObject *pending = PyObject_GetAttr(bio, name_pending);
    int empty = pending == NULL ? -1 : is_zero(pending);
    Py_XDECREF(pending);
    return empty;
}

/* Raise what `_nothing` makes of the exception. */
static void raise_nothing(PyObject *self) {
    PyObject *error = native_take_error();
    PyObject *told = native_call(self, name__nothing, error, NULL);
    Py_XDECREF(error);
    if (told != NULL) {
        PyErr_SetObject((PyObject *)Py_TYPE(told), told);
        Py_DECREF(told);
    }
}

PyObject *tls_socket_recv(PyObject *self, PyObject *size) {
    char chunk[CHUNK_MAX_BYTES];
    long fd = PyLong_AsLong(FIELD(self, tls_socket, _fd));
    Py_ssize_t most = PyLong_AsSsize_t(size);
    Py_ssize_t received = most > 0 && most <= CHUNK_MAX_BYTES ? recv((int)fd, chunk, (size_t)most, MSG_DONTWAIT) : -1;
    if (received <= 0) {
        PyErr_Clear();
        return native_apply(ORIGINAL(tls_socket_recv), self, size, NULL);
    }
    PyObject *encrypted = PyBytes_FromStringAndSize(chunk, received);
    PyObject *fed = encrypted == NULL ? NULL : PyObject_CallOneArg(FIELD(self, tls_socket, _feed), encrypted);
    Py_XDECREF(encrypted);
    if (fed == NULL) {
        return NULL;
    }
    Py_DECREF(fed);
    /* No more than that is in whole records, unless the beginning of one came before. Room for more would cost as much as
       the rest of this. */
    PyObject *room = PyLong_FromSsize_t(received);
    PyObject *data = room == NULL ? NULL : PyObject_CallOneArg(FIELD(self, tls_socket, _decrypt), room);
    Py_XDECREF(room);
    if (data == NULL) {
        raise_nothing(self);
        return NULL;
    }
    int is_all = PyBytes_GET_SIZE(data) == received ? 0 : is_empty(FIELD(self, tls_socket, _incoming));
    is_all = is_all > 0 ? is_empty(FIELD(self, tls_socket, _outgoing)) : is_all;
    if (is_all > 0) {
        return data;
    }
    PyObject *all = is_all < 0 ? NULL : native_call(self, name__rest, data, NULL);
    Py_DECREF(data);
    return all;
}

/* Of the `data` that was encrypted as `encrypted`, both taken, some may have to wait: what the Python method says then. */
static PyObject *sent(PyObject *self, PyObject *data, PyObject *encrypted, PyObject *written) {
    Py_ssize_t size = PyBytes_GET_SIZE(encrypted);
    long fd = PyLong_AsLong(FIELD(self, tls_socket, _fd));
    Py_ssize_t taken = send((int)fd, PyBytes_AS_STRING(encrypted), (size_t)size, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (taken == size) {
        Py_DECREF(encrypted);
        return written;
    }
    taken = taken < 0 ? 0 : taken; /* the Python method meets the same error */
    PyObject *rest = PyBytes_FromStringAndSize(PyBytes_AS_STRING(encrypted) + taken, size - taken);
    Py_DECREF(encrypted);
    if (rest == NULL) {
        Py_DECREF(written);
        return NULL;
    }
    store(&FIELD(self, tls_socket, _encrypted), rest);
    store(&FIELD(self, tls_socket, _ahead), written);
    return native_apply(ORIGINAL(tls_socket_send), self, data, NULL);
}

PyObject *tls_socket_send(PyObject *self, PyObject *data) {
    PyObject *waiting = FIELD(self, tls_socket, _encrypted);
    Py_ssize_t size = PyByteArray_CheckExact(data) ? PyByteArray_GET_SIZE(data) : PyBytes_CheckExact(data) ? PyBytes_GET_SIZE(data) : 0;
    if (size == 0 || size > RECORD_MAX_BYTES || !PyBytes_CheckExact(waiting) || PyBytes_GET_SIZE(waiting) > 0) {
        return native_apply(ORIGINAL(tls_socket_send), self, data, NULL);
    }
    PyObject *written = PyObject_CallOneArg(FIELD(self, tls_socket, _encrypt), data);
    if (written == NULL) {
        raise_nothing(self);
        return NULL;
    }
    PyObject *encrypted = PyObject_CallNoArgs(FIELD(self, tls_socket, _take));
    if (encrypted == NULL) {
        Py_DECREF(written);
        return NULL;
    }
    return sent(self, data, encrypted, written);
}
