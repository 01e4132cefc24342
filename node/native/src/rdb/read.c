/* Reading RDB lengths and strings, LZF and listpacks. It mirrors node/storage/codecs/rdb.py.

   Truncated or invalid input is left to Python, which reports the error. */

#include "rdb.h"

#define ENCODING_LZF 3 /* 0, 1 and 2 are integers of 1, 2 and 4 bytes */
#define EXPANSION_MAX 88 /* upper bound of LZF's compression ratio */

/* Read a length. If `encoding` is not NULL, a special string encoding is accepted in its place. */
static bool read_length(Input *in, uint64_t *length, int *encoding) {
    if (in->at >= in->end) {
        return false;
    }
    unsigned first = *in->at;
    int width = first < 0x40                ? 0
        : first < 0x80                      ? 1
        : first == 0x80                     ? 4
        : first == 0x81                     ? 8
        : first >= 0xC0 && encoding != NULL ? 0
                                            : -1;
    if (width < 0 || in->end - in->at <= width) {
        return false;
    }
    if (first >= 0xC0) {
        *encoding = (int)(first & 63);
    }
    *length = first < 0x80 ? first & 63 : 0;
    in->at++;
    for (int i = 0; i < width; i++) {
        *length = *length << 8 | *in->at++;
    }
    return true;
}

bool native_read_rdb_length(Input *in, uint64_t *length) {
    return read_length(in, length, NULL);
}

/* Decompress LZF data. Returns false unless it expands to exactly `size` bytes. */
static bool inflate(const unsigned char *data, size_t data_size, unsigned char *out, size_t size) {
    const unsigned char *at = data, *end = data + data_size;
    unsigned char *to = out, *limit = out + size;
    while (at < end) {
        size_t control = *at++;
        if (control < 32) {
            size_t run = control + 1;
            if (run > (size_t)(end - at) || run > (size_t)(limit - to)) {
                return false;
            }
            memcpy(to, at, run);
            to += run;
            at += run;
            continue;
        }
        size_t length = control >> 5;
        if (length == 7 && at < end) {
            length += *at++;
        }
        length += 2;
        size_t distance = at < end ? ((control & 31) << 8 | *at++) + 1 : SIZE_MAX;
        if (distance > (size_t)(to - out) || length > (size_t)(limit - to)) {
            return false;
        }
        for (const unsigned char *from = to - distance; length > 0; length--) {
            *to++ = *from++; /* the ranges may overlap */
        }
    }
    return to == limit;
}

static bool read_compressed(Input *in, Slice *string) {
    uint64_t size, original_size;
    if (!read_length(in, &size, NULL) || !read_length(in, &original_size, NULL) || size > (uint64_t)(in->end - in->at)
        || original_size > size * EXPANSION_MAX) {
        return false;
    }
    in->string.size = 0;
    char *out = native_reserve(&in->string, original_size + 1);
    *string = (Slice){out, (Py_ssize_t)original_size};
    bool valid = out != NULL && inflate(in->at, size, (unsigned char *)out, original_size);
    in->at += size;
    return valid;
}

Slice native_format_integer(Input *in, int64_t number) {
    /* Format as a RESP integer, then drop the type byte and CRLF. */
    return (Slice){in->digits + 1, native_put_number(in->digits, ':', number) - 3};
}

bool native_read_rdb_string(Input *in, Slice *string) {
    uint64_t length;
    int encoding = -1;
    if (!read_length(in, &length, &encoding)) {
        return false;
    }
    if (encoding == ENCODING_LZF) {
        return read_compressed(in, string);
    }
    if (encoding < 0) {
        *string = (Slice){(const char *)in->at, (Py_ssize_t)length};
        if (length > (uint64_t)(in->end - in->at)) {
            return false;
        }
        in->at += length;
        return true;
    }
    if (encoding > 2 || in->end - in->at < 1 << encoding) {
        return false;
    }
    int width = 1 << encoding;
    uint64_t number = in->at[width - 1] & 128 ? UINT64_MAX : 0;
    for (int i = width - 1; i >= 0; i--) {
        number = number << 8 | in->at[i];
    }
    in->at += width;
    *string = native_format_integer(in, (int64_t)number);
    return true;
}

/* -- Listpacks */

bool native_open_listpack(Slice blob, Input *in, Py_ssize_t *count) {
    const unsigned char *data = (const unsigned char *)blob.data;
    if (blob.size <= LISTPACK_HEADER_BYTES || data[blob.size - 1] != LISTPACK_END) {
        return false;
    }
    uint64_t size = data[0] | (uint64_t)data[1] << 8 | (uint64_t)data[2] << 16 | (uint64_t)data[3] << 24;
    *count = data[4] | data[5] << 8;
    in->at = data + LISTPACK_HEADER_BYTES;
    in->end = data + blob.size - 1;
    return size == (uint64_t)blob.size;
}

bool native_next_listpack_string(Input *in, Slice *string) {
    Element element;
    if (!native_next_element(&in->at, in->end, &element)) {
        return false;
    }
    *string = element.string != NULL ? (Slice){(const char *)element.string, element.number}
                                     : native_format_integer(in, element.number);
    return true;
}

/* -- Python interface */

static PyObject *listpack_decoded(PyObject *module, PyObject *blob) {
    Input in = {0};
    Py_ssize_t header_count;
    Slice string;
    if (!PyBytes_CheckExact(blob)
        || !native_open_listpack((Slice){PyBytes_AS_STRING(blob), PyBytes_GET_SIZE(blob)}, &in, &header_count)) {
        return Py_NewRef(Py_None);
    }
    PyObject *strings = PyList_New(0);
    while (strings != NULL && native_next_listpack_string(&in, &string)) {
        if (native_append_item(strings, PyBytes_FromStringAndSize(string.data, string.size)) < 0) {
            Py_CLEAR(strings);
        }
    }
    if (strings != NULL
        && (in.at != in.end || (header_count != PyList_GET_SIZE(strings) && header_count != LISTPACK_COUNT_UNKNOWN))) {
        Py_DECREF(strings);
        return Py_NewRef(Py_None);
    }
    return strings;
}

static PyObject *lzf_decompressed(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t size = count == 2 && PyBytes_CheckExact(args[0]) ? PyLong_AsSsize_t(args[1]) : -1;
    if (size < 0 || size / EXPANSION_MAX > PyBytes_GET_SIZE(args[0])) {
        PyErr_Clear();
        return Py_NewRef(Py_None);
    }
    PyObject *string = PyBytes_FromStringAndSize(NULL, size);
    if (string != NULL
        && !inflate((const unsigned char *)PyBytes_AS_STRING(args[0]), (size_t)PyBytes_GET_SIZE(args[0]),
                    (unsigned char *)PyBytes_AS_STRING(string), (size_t)size)) {
        Py_DECREF(string);
        return Py_NewRef(Py_None);
    }
    return string;
}

static PyObject *rdb_strings(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    Py_ssize_t position = count >= 4 && PyBytes_CheckExact(args[0]) ? PyLong_AsSsize_t(args[1]) : -1;
    int overflow = 0; /* a corrupt snapshot can claim any count */
    long long left = position < 0 ? -1 : PyLong_AsLongLongAndOverflow(args[2], &overflow);
    left = overflow > 0 ? PY_SSIZE_T_MAX : left;
    if (left < 0 || position > PyBytes_GET_SIZE(args[0]) || !PyList_CheckExact(args[3])
        || (count > 4 && !PyList_CheckExact(args[4]))) {
        return PyErr_Format(PyExc_TypeError, "expected rdb_strings(buffer, position, count, strings, scores)");
    }
    const unsigned char *start = (const unsigned char *)PyBytes_AS_STRING(args[0]);
    Input in = {.at = start + position, .end = start + PyBytes_GET_SIZE(args[0])};
    const unsigned char *consumed = in.at;
    int failed = 0;
    Slice string;
    for (; left > 0 && failed == 0 && native_read_rdb_string(&in, &string); left--) {
        if (count > 4) {
            double score;
            if (in.end - in.at < (Py_ssize_t)sizeof score) {
                break;
            }
            memcpy(&score, in.at, sizeof score);
            in.at += sizeof score;
            failed = native_append_item(args[4], PyFloat_FromDouble(score));
        }
        failed = failed < 0 ? failed : native_append_item(args[3], PyBytes_FromStringAndSize(string.data, string.size));
        consumed = in.at;
    }
    PyMem_RawFree(in.string.data);
    return failed < 0 ? NULL : PyLong_FromSsize_t(consumed - start);
}

PyMethodDef native_rdb_read_functions[] = {
    {"listpack_decoded", listpack_decoded, METH_O},
    {"lzf_decompressed", (PyCFunction)lzf_decompressed, METH_FASTCALL},
    {"rdb_strings", (PyCFunction)rdb_strings, METH_FASTCALL},
    {"rdb_value", native_rdb_value, METH_VARARGS},
    {NULL},
};
