/* Delivery of published messages to local subscribers (node/execution/pubsub/).

   Fast path: the message is short, the reactor is about to flush, and the subscriber has no output backlog. */

#include "../native.h"

/* Whether a message can be appended directly to the client's output buffer. */
static bool can_append_directly(PyObject *client, Py_ssize_t size) {
    PyObject *connection = FIELD(client, client, connection), *flags = FIELD(client, client, flags);
    if (!IS(connection, connection) || FIELD(connection, connection, closed) != Py_False
        || FIELD(client, client, backend) != Py_None || FIELD(connection, connection, writing) != Py_False
        || size > constants.MESSAGE_COPIED_MAX_BYTES) {
        return false;
    }
    bool must_defer =
        FIELD(client, client, running) != Py_False && (PyLong_AsLong(flags) & constants.CLIENT_RECEIVES_PUSHES);
    return !must_defer && PyObject_Size(FIELD(connection, connection, messages)) == 0
        && FIELD(FIELD(connection, connection, reactor), reactor, _working) == Py_True;
}

/* Return the message as a RESP3 push (borrowed). It is created once and cached in `*pushed`. */
static PyObject *as_push(PyObject *message, PyObject **pushed) {
    if (*pushed == NULL
        && (*pushed = PyBytes_FromStringAndSize(PyBytes_AS_STRING(message), PyBytes_GET_SIZE(message))) != NULL) {
        PyBytes_AS_STRING(*pushed)[0] = '>';
    }
    return *pushed;
}

static int push(PyObject *client, PyObject *message, PyObject **for_resp3) {
    Py_ssize_t size = PyBytes_GET_SIZE(message);
    bool has_resp3 = IS(FIELD(client, client, resp), resp3);
    if (!can_append_directly(client, size)) {
        PyObject *pushed = has_resp3 ? as_push(message, for_resp3) : message;
        return status_of(pushed == NULL ? NULL : native_call(client, name_push, pushed, NULL));
    }
    PyObject *out = FIELD(client, client, out), *connection = FIELD(client, client, connection);
    Py_ssize_t before = PyByteArray_GET_SIZE(out);
    if (native_append(out, slice_of(message), 0) < 0) {
        return -1;
    }
    if (has_resp3) {
        PyByteArray_AS_STRING(out)[before] = '>';
    }
    PyObject *pending = FIELD(FIELD(connection, connection, reactor), reactor, _pending);
    return before == 0 ? PyDict_SetItem(pending, connection, Py_None) : 0; /* otherwise already scheduled, or running */
}

PyObject *pubsub__deliver(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyDict_CheckExact(args[0]) || !PyBytes_CheckExact(args[1]) || PyBytes_GET_SIZE(args[1]) == 0) {
        return native_fallback_args(ORIGINAL(pubsub__deliver), self, args, count);
    }
    PyObject *for_resp3 = NULL, *receivers = PyDict_Keys(args[0]); /* copied, since a push can close a client */
    int result = receivers == NULL ? -1 : 0;
    for (Py_ssize_t i = 0; result == 0 && i < PyList_GET_SIZE(receivers); i++) {
        PyObject *client = PyList_GET_ITEM(receivers, i);
        if (IS(client, client)) {
            result = push(client, args[1], &for_resp3);
        } else {
            PyErr_SetString(PyExc_TypeError, "subscriber must be a Client");
            result = -1;
        }
    }
    PyObject *number = result < 0 ? NULL : PyLong_FromSsize_t(PyList_GET_SIZE(receivers));
    Py_XDECREF(receivers);
    Py_XDECREF(for_resp3);
    return number;
}
