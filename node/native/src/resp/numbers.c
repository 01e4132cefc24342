/* Parsing and formatting of numeric arguments (node/protocol/arguments/). */

#include "../native.h"
#include <float.h>
#include <limits.h>
#include <string.h>

#define INT64_MAX_DIGITS 19

bool native_int64(const char *text, Py_ssize_t size, long long *number) {
    bool is_negative = size > 1 && *text == '-';
    text += is_negative;
    size -= is_negative;
    if (size < 1 || size > INT64_MAX_DIGITS || (*text == '0' && (size > 1 || is_negative))) {
        return false;
    }
    unsigned long long value = 0;
    for (Py_ssize_t i = 0; i < size; i++) {
        if (text[i] < '0' || text[i] > '9') {
            return false;
        }
        value = value * 10 + (unsigned long long)(text[i] - '0');
    }
    if (value > (unsigned long long)LLONG_MAX + is_negative) {
        return false;
    }
    *number = is_negative ? (long long)(0 - value) : (long long)value;
    return true;
}

static PyObject *int64(PyObject *module, PyObject *text) {
    long long number;
    bool is_number = PyBytes_CheckExact(text) ? native_int64(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), &number)
                                              : PyByteArray_CheckExact(text)
            && native_int64(PyByteArray_AS_STRING(text), PyByteArray_GET_SIZE(text), &number);
    if (!is_number) {
        Py_RETURN_NONE;
    }
    return PyLong_FromLongLong(number);
}

#define EXACT_DIGITS_MAX 15 /* a double represents every integer of this many digits exactly */

#define SIMPLE_DECIMAL_MAX_CHARS 300

static PyObject *parse_short_float(PyObject *module, PyObject *text) {
    if (!PyBytes_CheckExact(text) || PyBytes_GET_SIZE(text) > SIMPLE_DECIMAL_MAX_CHARS) {
        Py_RETURN_NONE;
    }
    const char *start = PyBytes_AS_STRING(text), *end = start + PyBytes_GET_SIZE(text);
    double number = 0, scale = 0; /* `scale` is 0 before the decimal point */
    int digits = 0;
    for (const char *p = start + (*start == '-'); p < end; p++) {
        if (*p >= '0' && *p <= '9') {
            number = number * 10 + (*p - '0');
            scale *= 10;
            digits++;
        } else if (*p != '.' || scale++ != 0) {
            Py_RETURN_NONE;
        }
    }
    if (digits == 0 || digits > EXACT_DIGITS_MAX) {
        return digits == 0 ? Py_NewRef(Py_None) : PyFloat_FromString(text);
    }
    /* Both operands are exact, so the quotient is rounded only once and equals strtod's result. */
    return PyFloat_FromDouble((*start == '-' ? -number : number) / (scale == 0 ? 1 : scale));
}

static PyObject *format_integer(PyObject *module, PyObject *number) {
    char line[NUMBER_MAX_BYTES];
    Py_ssize_t size = native_put_number(line, ':', PyLong_AsLongLong(number));
    return PyErr_Occurred() ? NULL : PyBytes_FromStringAndSize(line + 1, size - 1 - CRLF_BYTES);
}

#define DECIMAL_MAX_CHARS 64

static bool parse_long_double(PyObject *text, long double *value) {
    const char *start = PyBytes_CheckExact(text) ? PyBytes_AS_STRING(text) : "";
    size_t size = strspn(start, "0123456789.-");
    char *end = NULL;
    *value = size > 0 && size <= DECIMAL_MAX_CHARS ? strtold(start, &end) : 0;
    return end == start + size && end == start + PyBytes_GET_SIZE(text);
}

static PyObject *add_decimals(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    long double first, second;
    if (LDBL_MANT_DIG != 64 || count != 2 || !parse_long_double(args[0], &first)
        || !parse_long_double(args[1], &second)) {
        Py_RETURN_NONE;
    }
    char text[2 * DECIMAL_MAX_CHARS];
    int size = snprintf(text, sizeof text, "%.17Lf", first + second);
    while (text[--size] == '0') {
    }
    size += text[size] != '.';
    return size == 2 && memcmp(text, "-0", 2) == 0 ? PyBytes_FromString("0") : PyBytes_FromStringAndSize(text, size);
}

PyMethodDef native_parse_functions[] = {
    {"add_decimals", (PyCFunction)add_decimals, METH_FASTCALL},
    {"format_integer", format_integer, METH_O},
    {"parse_leading_options", (PyCFunction)native_parse_leading_options, METH_FASTCALL},
    {"parse_options", (PyCFunction)native_parse_options, METH_FASTCALL},
    {"int64", int64, METH_O},
    {"parse_short_float", parse_short_float, METH_O},
    {NULL},
};
