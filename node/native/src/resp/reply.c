/* Encoding of RESP replies, journal entries and msgpack headers (node/protocol/reply.py). */

#include "../native.h"
#include <string.h>

Py_ssize_t native_put_number(char *at, char mark, long long number) {
    if (0 <= number && number < 10) {
        memcpy(at, (char[]){mark, (char)('0' + number), '\r', '\n'}, 4);
        return 4;
    }
    char digits[NUMBER_MAX_BYTES];
    char *p = digits + sizeof digits;
    unsigned long long rest = number < 0 ? 0ULL - (unsigned long long)number : (unsigned long long)number;
    char *start = at;
    do {
        *--p = (char)('0' + rest % 10);
        rest /= 10;
    } while (rest);
    *at++ = mark;
    if (number < 0) {
        *at++ = '-';
    }
    size_t count = (size_t)(digits + sizeof digits - p);
    memcpy(at, p, count);
    at += count;
    *at++ = '\r';
    *at++ = '\n';
    return at - start;
}

/* Return the contents of a bytes or bytearray object. Raises TypeError for other types. */
static inline const char *content(PyObject *value, Py_ssize_t *size) {
    if (PyBytes_CheckExact(value)) {
        *size = PyBytes_GET_SIZE(value);
        return PyBytes_AS_STRING(value);
    }
    if (PyByteArray_CheckExact(value)) {
        *size = PyByteArray_GET_SIZE(value);
        return PyByteArray_AS_STRING(value);
    }
    PyErr_Format(PyExc_TypeError, "expected bytes, not %s", Py_TYPE(value)->tp_name);
    return NULL;
}

PyObject *native_check_reply_size;

int native_admit_reply(Py_ssize_t size) {
    bool is_small = size < constants.LARGE_REPLY_BYTES || native_check_reply_size == NULL; /* NULL until `bind` */
    return is_small ? 0 : status_of(PyObject_CallFunction(native_check_reply_size, "n", size));
}

PyObject *native_integer(long long value) {
    char text[NUMBER_MAX_BYTES];
    return PyBytes_FromStringAndSize(text, native_put_number(text, ':', value));
}

static PyObject *integer(PyObject *module, PyObject *number) {
    static PyObject *shared[256];
    long long value = PyLong_AsLongLong(number);
    if ((size_t)value < Py_ARRAY_LENGTH(shared)) {
        return Py_XNewRef(shared[value] != NULL ? shared[value] : (shared[value] = native_integer(value)));
    }
    return value == -1 && PyErr_Occurred() ? NULL : native_integer(value);
}

PyObject *native_bulk(const char *data, Py_ssize_t size) {
    char head[NUMBER_MAX_BYTES];
    Py_ssize_t head_size = native_put_number(head, '$', size);
    PyObject *reply = PyBytes_FromStringAndSize(NULL, head_size + size + 2);
    if (reply == NULL) {
        return NULL;
    }
    char *at = PyBytes_AS_STRING(reply);
    memcpy(at, head, (size_t)head_size);
    memcpy(at + head_size, data, (size_t)size);
    memcpy(at + head_size + size, "\r\n", 2);
    return reply;
}

static PyObject *bulk(PyObject *module, PyObject *value) {
    Py_ssize_t size;
    const char *data = content(value, &size);
    return data != NULL && native_admit_reply(size) == 0 ? native_bulk(data, size) : NULL;
}

/* Whether a bytearray can be resized in place: it has no exported buffers and no deleted prefix. This relies on CPython
   internals, which native_check_internals verifies. */
static inline bool is_simple(const PyByteArrayObject *bytes) {
    return bytes->ob_exports == 0 && bytes->ob_alloc > 0 && bytes->ob_start == bytes->ob_bytes;
}

int native_append(PyObject *out, Slice string, Py_ssize_t spare_bytes) {
    PyByteArrayObject *bytes = (PyByteArrayObject *)out;
    Py_ssize_t before = PyByteArray_GET_SIZE(out), size = before + string.size;
    if ((!is_simple(bytes) || size >= bytes->ob_alloc) && PyByteArray_Resize(out, size + spare_bytes) < 0) {
        return -1;
    }
    Py_SET_SIZE(bytes, size);
    memcpy(PyByteArray_AS_STRING(out) + before, string.data, (size_t)string.size);
    PyByteArray_AS_STRING(out)[size] = '\0';
    return 0;
}

static inline int decimal_digits(Py_ssize_t number) {
    int digits = 1;
    while (number >= 10) {
        number /= 10;
        digits++;
    }
    return digits;
}

static inline bool is_string(PyObject *value) {
    return PyBytes_CheckExact(value) || PyByteArray_CheckExact(value);
}

/* Return the encoded size of an array of bulk strings. If `null` is given, it replaces items that are not strings. */
static inline Py_ssize_t array_size(PyObject *const *item, Py_ssize_t count, PyObject *null) {
    Py_ssize_t total = 1 + decimal_digits(count) + 2;
    for (Py_ssize_t i = 0; i < count; i++) {
        Py_ssize_t size;
        if (null != NULL && !is_string(item[i])) {
            total += PyBytes_GET_SIZE(null);
            continue;
        }
        if (content(item[i], &size) == NULL) {
            return -1;
        }
        if (size > PY_SSIZE_T_MAX - NUMBER_MAX_BYTES - 2 - total) {
            PyErr_NoMemory();
            return -1;
        }
        total += 1 + decimal_digits(size) + 2 + size + 2;
    }
    return total;
}

static inline void put_array(char *at, PyObject *const *item, Py_ssize_t count, PyObject *null) {
    at += native_put_number(at, '*', count);
    for (Py_ssize_t i = 0; i < count; i++) {
        if (null != NULL && !is_string(item[i])) {
            memcpy(at, PyBytes_AS_STRING(null), (size_t)PyBytes_GET_SIZE(null));
            at += PyBytes_GET_SIZE(null);
            continue;
        }
        Py_ssize_t size = 0;
        const char *data = content(item[i], &size);
        at += native_put_number(at, '$', size);
        memcpy(at, data, (size_t)size);
        at += size;
        *at++ = '\r';
        *at++ = '\n';
    }
}

static inline PyObject *encode_array(PyObject *values, PyObject *null, bool is_reply) {
    PyObject *items = PySequence_Fast(values, "expected a sequence of bytes");
    if (items == NULL) {
        return NULL;
    }
    PyObject **item = PySequence_Fast_ITEMS(items);
    Py_ssize_t count = PySequence_Fast_GET_SIZE(items);
    Py_ssize_t size = array_size(item, count, null);
    PyObject *reply =
        size < 0 || (is_reply && native_admit_reply(size) < 0) ? NULL : PyBytes_FromStringAndSize(NULL, size);
    if (reply != NULL) {
        put_array(PyBytes_AS_STRING(reply), item, count, null);
    }
    Py_DECREF(items);
    return reply;
}

PyObject *native_encode_message(PyObject *module, PyObject *words) {
    return encode_array(words, NULL, false);
}

static PyObject *reply_array(PyObject *module, PyObject *replies) {
    PyObject *items = PySequence_Fast(replies, "expected a sequence of bytes");
    char head[NUMBER_MAX_BYTES];
    Py_ssize_t count = items == NULL ? 0 : Py_SIZE(items), size = 0, at = native_put_number(head, '*', count),
               total = at;
    for (Py_ssize_t i = 0; i < count && content(PySequence_Fast_GET_ITEM(items, i), &size) != NULL; i++) {
        total += size;
    }
    PyObject *reply = PyErr_Occurred() || native_admit_reply(total) < 0 ? NULL : PyBytes_FromStringAndSize(NULL, total);
    char *to = reply == NULL ? NULL : memcpy(PyBytes_AS_STRING(reply), head, (size_t)at);
    for (Py_ssize_t i = 0; to != NULL && i < count; i++, at += size) {
        const char *data = content(PySequence_Fast_GET_ITEM(items, i), &size);
        memcpy(to + at, data, (size_t)size);
    }
    Py_XDECREF(items);
    return reply;
}

static PyObject *bulk_array(PyObject *module, PyObject *values) {
    return encode_array(values, NULL, true);
}

static PyObject *nullable_array(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyBytes_CheckExact(args[1])) {
        PyErr_SetString(PyExc_TypeError, "expected nullable_array(values, null)");
        return NULL;
    }
    return encode_array(args[0], args[1], true);
}

Py_ssize_t native_append_command(PyObject *to, PyObject *args, Py_ssize_t limit) {
    PyObject **item = PySequence_Fast_ITEMS(args);
    Py_ssize_t count = PyList_GET_SIZE(args);
    Py_ssize_t size = array_size(item, count, NULL);
    Py_ssize_t before = PyByteArray_GET_SIZE(to);
    if (size < 0) {
        return -1;
    }
    if (size >= limit - before) {
        return 0;
    }
    if (PyByteArray_Resize(to, before + size) < 0) {
        return -1;
    }
    put_array(PyByteArray_AS_STRING(to) + before, item, count, NULL);
    return size;
}

static char *put_line(char *at, const char *data, Py_ssize_t size) {
    memcpy(at, data, (size_t)size);
    memcpy(at + size, "\r\n", 2);
    return at + size + 2;
}

static PyObject *scored_array(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 4 || !PyList_CheckExact(args[0]) || !PyList_CheckExact(args[1])
        || Py_SIZE(args[0]) != Py_SIZE(args[1])) {
        return PyErr_Format(PyExc_TypeError, "expected scored_array(members, scores, nested, is_resp3)");
    }
    PyObject **members = PySequence_Fast_ITEMS(args[0]);
    Py_ssize_t pairs = Py_SIZE(args[0]), size = array_size(members, pairs, NULL);
    bool nested = args[2] == Py_True, is_resp3 = args[3] == Py_True;
    if (size < 0 || native_admit_reply(size) < 0) {
        return NULL;
    }
    PyObject *reply = PyBytes_FromStringAndSize(NULL, size + pairs * (NUMBER_MAX_BYTES + DOUBLE_MAX_BYTES));
    if (reply == NULL) {
        return NULL;
    }
    char *at = PyBytes_AS_STRING(reply), digits[DOUBLE_MAX_BYTES];
    at += native_put_number(at, '*', nested ? pairs : 2 * pairs);
    for (Py_ssize_t i = 0; i < pairs; i++) {
        const char *member = content(members[i], &size);
        at = nested ? put_line(at, "*2", 2) : at;
        at = put_line(at + native_put_number(at, '$', size), member, size);
        PyObject *score = PyList_GET_ITEM(args[1], i);
        if (!PyFloat_Check(score)) {
            Py_DECREF(reply);
            return PyErr_Format(PyExc_TypeError, "expected a float, not %s", Py_TYPE(score)->tp_name);
        }
        size = native_put_double(digits, PyFloat_AS_DOUBLE(score));
        *at = ','; /* in RESP2, the length replaces it */
        at = put_line(at + (is_resp3 ? 1 : native_put_number(at, '$', size)), digits, size);
    }
    _PyBytes_Resize(&reply, at - PyBytes_AS_STRING(reply));
    return reply;
}

unsigned char *native_put_packed_header(unsigned char *at, size_t count, unsigned char small, size_t small_max,
                                        unsigned char large) {
    if (count <= small_max) {
        *at++ = (unsigned char)(small | count);
        return at;
    }
    bool is_long = count > 0xffff;
    *at++ = (unsigned char)(large + is_long);
    for (int shift = is_long ? 24 : 8; shift >= 0; shift -= 8) {
        *at++ = (unsigned char)(count >> shift);
    }
    return at;
}

PyMethodDef native_reply_functions[] = {
    {"scored_array", (PyCFunction)scored_array, METH_FASTCALL},
    {"integer", integer, METH_O},
    {"reply_array", reply_array, METH_O},
    {"encode_message", native_encode_message, METH_O},
    {"bulk", bulk, METH_O},
    {"bulk_array", bulk_array, METH_O},
    {"nullable_array", (PyCFunction)nullable_array, METH_FASTCALL},
    {NULL},
};
