/* Receiving a large argument directly into its final bytes object (Redis: PROTO_MBULK_BIG_ARG).

   The parser's `_large` slot holds the bytes that would otherwise be in its buffer, and the strict parser can resume
   from it. At most LARGE_MAX_BYTES and one chunk are held, which is below the lowest client-query-buffer-limit. */

#include "../native.h"
#include <string.h>
#include <sys/uio.h>

#define LARGE_MIN_BYTES 256 /* smaller arguments are cheaper to copy */
#define LARGE_MAX_BYTES (512 * 1024)

bool native_is_large(Py_ssize_t size) {
    return size >= LARGE_MIN_BYTES && size <= LARGE_MAX_BYTES;
}

int native_begin_large(PyObject *parser, const char *data, Py_ssize_t size) {
    Py_ssize_t bulk_bytes = PyLong_AsSsize_t(FIELD(parser, parser, _bulk_bytes));
    PyObject *large = PyBytes_FromStringAndSize(NULL, bulk_bytes + CRLF_BYTES); /* the CRLF is trimmed later */
    PyObject *filled = PyLong_FromSsize_t(size);
    if (large == NULL || filled == NULL) {
        Py_XDECREF(large);
        Py_XDECREF(filled);
        return -1;
    }
    memcpy(PyBytes_AS_STRING(large), data, (size_t)size);
    store(&FIELD(parser, parser, _large), large);
    store(&FIELD(parser, parser, _large_bytes), filled);
    return native_add(&FIELD(parser, parser, pending_bytes), size);
}

bool native_has_large(PyObject *parser) {
    PyObject *large = FIELD(parser, parser, _large);
    return large != NULL && PyBytes_CheckExact(large) && Py_REFCNT(large) == 1;
}

/* Append the completed argument. Returns the command if it is now complete, else NULL, possibly with an exception
   set. */
static PyObject *finish_argument(PyObject *parser) {
    PyObject *large = FIELD(parser, parser, _large);
    FIELD(parser, parser, _large) = Py_NewRef(Py_None);
    Py_ssize_t size = PyBytes_GET_SIZE(large) - CRLF_BYTES;
    if (_PyBytes_Resize(&large, size) < 0) {
        return NULL;
    }
    PyObject *args = FIELD(parser, parser, _args);
    int failed = PyList_Append(args, large);
    Py_DECREF(large);
    if (failed < 0 || native_add(&FIELD(parser, parser, _remaining), -1) < 0
        || native_store_number(&FIELD(parser, parser, _bulk_bytes), -1) < 0
        || native_add(&FIELD(parser, parser, _args_bytes), size) < 0) {
        return NULL;
    }
    if (!is_zero(FIELD(parser, parser, _remaining))) {
        store(&FIELD(parser, parser, pending_bytes), Py_NewRef(FIELD(parser, parser, _args_bytes)));
        return NULL;
    }
    PyObject *next = PyList_New(0);
    if (next == NULL || native_store_number(&FIELD(parser, parser, _args_bytes), 0) < 0
        || native_store_number(&FIELD(parser, parser, pending_bytes), 0) < 0) {
        Py_XDECREF(next);
        return NULL;
    }
    FIELD(parser, parser, _args) = next; /* we now own `args` */
    return args;
}

int native_receive_large(PyObject *parser, int fd, char *chunk, Py_ssize_t chunk_bytes, LargeRead *received) {
    PyObject *large = FIELD(parser, parser, _large);
    Py_ssize_t filled = PyLong_AsSsize_t(FIELD(parser, parser, _large_bytes));
    if (filled < 0) {
        return -1;
    }
    Py_ssize_t missing = PyBytes_GET_SIZE(large) - filled;
    Py_ssize_t wanted = missing < constants.READ_CHUNK_LARGE_BYTES ? missing : constants.READ_CHUNK_LARGE_BYTES;
    struct iovec into[] = {
        {PyBytes_AS_STRING(large) + filled, (size_t)wanted},
        {chunk, (size_t)chunk_bytes},
    };
    received->command = NULL;
    received->extra_bytes = 0;
    received->size = readv(fd, into, wanted == missing ? 2 : 1);
    if (received->size <= 0) {
        return 0;
    }
    if (received->size < missing) {
        return native_store_number(&FIELD(parser, parser, _large_bytes), filled + received->size) < 0
            ? -1
            : native_add(&FIELD(parser, parser, pending_bytes), received->size);
    }
    received->extra_bytes = received->size - missing;
    received->command = finish_argument(parser);
    return PyErr_Occurred() ? -1 : 0;
}
