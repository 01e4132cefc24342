/* Finding the complete, well-formed requests that hiredis may parse (node/protocol/parser.py). */

#include "../native.h"

/* Parse a line such as `$5\r\n` with a canonical number, and advance. Returns -1 if there is none. */
static inline Py_ssize_t read_header(const char **at, const char *end, char mark) {
    return *at < end && *(*at)++ == mark ? native_parse_length(at, end, COUNT_DIGITS_MAX) : -1;
}

/* Advance past up to `count` bulk strings, and return their number. */
static inline Py_ssize_t skip_bulks(const char **at, const char *end, Py_ssize_t count) {
    Py_ssize_t found = 0;
    for (; found < count; found++) {
        const char *p = *at;
        Py_ssize_t size = read_header(&p, end, '$');
        if (size < 0 || size + CRLF_BYTES > end - p || memcmp(p + size, "\r\n", CRLF_BYTES) != 0) {
            break;
        }
        *at = p + size + CRLF_BYTES;
    }
    return found;
}

static PyObject *new_reader(void) {
    PyObject *hiredis = PyImport_ImportModule("hiredis");
    PyObject *reader = hiredis == NULL ? NULL : PyObject_CallMethod(hiredis, "Reader", NULL);
    Py_XDECREF(hiredis);
    return reader;
}

/* `_read_items`. It leaves the reader empty, so all connections can share one. */
static PyObject *read_items(Slice input, Py_ssize_t count) {
    static PyObject *idle_reader;
    if (count == 0) {
        return PyList_New(0);
    }
    char header[NUMBER_MAX_BYTES];
    Py_ssize_t header_bytes = native_put_number(header, '*', count);
    PyObject *data = PyBytes_FromStringAndSize(NULL, header_bytes + input.size);
    if (data == NULL) {
        return NULL;
    }
    memcpy(mempcpy(PyBytes_AS_STRING(data), header, (size_t)header_bytes), input.data, (size_t)input.size);
    PyObject *reader = idle_reader != NULL ? idle_reader : new_reader();
    idle_reader = NULL; /* A garbage collection can switch threads, and a failure leaves input behind. */
    bool is_fed = reader != NULL && status_of(native_call(reader, name_feed, data, NULL)) == 0;
    PyObject *items = is_fed ? native_call(reader, name_gets, NULL, NULL) : NULL;
    if (items != NULL) {
        store_ref(&idle_reader, reader);
    }
    Py_XDECREF(reader);
    Py_DECREF(data);
    return items;
}

PyObject *native_parse(Slice input, Py_ssize_t *parsed_bytes) {
    const char *at = input.data, *end = input.data + input.size;
    Py_ssize_t found = 0, count;
    *parsed_bytes = 0;
    while ((count = read_header(&at, end, '*')) > 0 && skip_bulks(&at, end, count) == count) {
        *parsed_bytes = at - input.data;
        found++;
    }
    return read_items((Slice){input.data, *parsed_bytes}, found);
}

/* Get buffer[start:stop] from the first three arguments. */
static bool read_window(PyObject *const *args, Slice *window) {
    if (!PyByteArray_CheckExact(args[0])) {
        return false;
    }
    Py_ssize_t start = int_of(args[1]), stop = Py_MIN(int_of(args[2]), PyByteArray_GET_SIZE(args[0]));
    if (start < 0 || start > stop) {
        return false;
    }
    *window = (Slice){PyByteArray_AS_STRING(args[0]) + start, stop - start};
    return true;
}

static PyObject *parse_commands(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Slice window;
    if (count != 3 || !read_window(args, &window)) {
        return PyErr_Format(PyExc_TypeError, "expected parse_commands(buffer, start, stop)");
    }
    Py_ssize_t size;
    PyObject *commands = native_parse(window, &size);
    return native_pair(commands, PyLong_FromSsize_t(int_of(args[1]) + size));
}

static PyObject *parse_arguments(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Slice window;
    if (count != 4 || !read_window(args, &window)) {
        return PyErr_Format(PyExc_TypeError, "expected parse_arguments(buffer, start, stop, count)");
    }
    const char *at = window.data;
    Py_ssize_t found = skip_bulks(&at, at + window.size, int_of(args[3]));
    window.size = at - window.data;
    return native_pair(read_items(window, found), PyLong_FromSsize_t(int_of(args[1]) + window.size));
}

/* Read up to 12 hexadecimal digits and the byte `after`. Return -1 if something else is there. */
static long long read_hex(const char **at, const char *end, char after) {
    long long number = 0;
    for (int digits = 0; *at < end && digits <= 12; digits++) {
        char c = *(*at)++;
        if ((c < '0' || c > '9') && (c < 'a' || c > 'f')) {
            return c == after && digits > 0 ? number : -1;
        }
        number = number * 16 + (c <= '9' ? c - '0' : c - 'a' + 10);
    }
    return -1;
}

/* See persistence/aof/blocks.py. Without pipelining, an AOF has one block for each command. */
static PyObject *read_aof_blocks(PyObject *module, PyObject *args) {
    PyObject *buffer, *crc32;
    Py_ssize_t start, offset;
    if (!PyArg_ParseTuple(args, "SnnO", &buffer, &start, &offset, &crc32)) {
        return NULL;
    }
    const char *data = PyBytes_AS_STRING(buffer), *end = data + PyBytes_GET_SIZE(buffer);
    PyObject *contents = PyList_New(0);
    while (contents != NULL && start >= 0 && end - data - start > 5 && memcmp(data + start, "#CRC:", 5) == 0) {
        const char *at = data + start + 5;
        long long size = read_hex(&at, end, ':'), again = read_hex(&at, end, ':'), unsynced = read_hex(&at, end, ':');
        long long expected = read_hex(&at, end, '\r');
        if (size < 0 || size != again || unsynced < 0 || expected < 0 || size >= end - at || *at++ != '\n') {
            break;
        }
        PyObject *input[] = {PyBytes_FromStringAndSize(at, size), PyLong_FromSize_t((size_t)offset + start + unsynced)};
        PyObject *crc = input[0] && input[1] ? PyObject_Vectorcall(crc32, input, 2, NULL) : NULL;
        bool is_valid = crc != NULL && PyLong_AsLongLong(crc) == expected && PyList_Append(contents, input[0]) == 0;
        Py_XDECREF(input[0]);
        Py_XDECREF(input[1]);
        Py_XDECREF(crc);
        if (!is_valid) {
            break;
        }
        start = at + size - data;
    }
    if (PyErr_Occurred()) {
        Py_XDECREF(contents);
        return NULL;
    }
    return native_pair(contents, PyLong_FromSsize_t(start));
}

PyMethodDef native_request_functions[] = {
    {"read_aof_blocks", read_aof_blocks, METH_VARARGS},
    {"parse_arguments", (PyCFunction)parse_arguments, METH_FASTCALL},
    {"parse_commands", (PyCFunction)parse_commands, METH_FASTCALL},
    {NULL},
};
