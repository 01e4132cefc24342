/* The RDB encoding of an array's elements (node/storage/types/array/format.py). */

#include "rdb.h"

enum { TAG_STRING, TAG_INTEGER, TAG_DOUBLE, TAG_SHORT_STRING };
#define SHORT_STRING_MAX_BYTES 7
#define TAGGED_INTEGER_BITS 61

static bool read_array_element(Input *in, Slice *element) {
    int64_t number;
    int tag = in->at < in->end ? *in->at++ : -1;
    if (tag == TAG_INTEGER && in->end - in->at >= (Py_ssize_t)sizeof number) {
        memcpy(&number, in->at, sizeof number);
        in->at += sizeof number;
        *element = native_format_integer(in, number);
        return true;
    }
    return (tag == TAG_STRING || tag == TAG_SHORT_STRING) && native_read_rdb_string(in, element)
        && (tag == TAG_STRING || element->size <= SHORT_STRING_MAX_BYTES);
}

static PyObject *rdb_array_elements(PyObject *module, PyObject *args) {
    PyObject *buffer, *indexes, *elements;
    unsigned long long position, left, last;
    if (!PyArg_ParseTuple(args, "SKKKOO", &buffer, &position, &left, &last, &indexes, &elements)) {
        return NULL;
    }
    const unsigned char *start = (const unsigned char *)PyBytes_AS_STRING(buffer);
    Input in = {.at = start + Py_MIN(position, (size_t)Py_SIZE(buffer)), .end = start + Py_SIZE(buffer)};
    uint64_t index;
    Slice element;
    while (left-- > 0 && native_read_rdb_length(&in, &index) && last < index && index < UINT64_MAX
           && read_array_element(&in, &element) && native_append_item(indexes, PyLong_FromUnsignedLongLong(index)) == 0
           && native_append_item(elements, PyBytes_FromStringAndSize(element.data, element.size)) == 0) {
        last = index;
        position = (size_t)(in.at - start);
    }
    PyMem_RawFree(in.string.data);
    return PyErr_Occurred() ? NULL : PyLong_FromSize_t(position);
}

static PyObject *array_encoded(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyList_CheckExact(args[0]) || native_listpack_bytes(args[1]) < 0
        || Py_SIZE(args[0]) != Py_SIZE(args[1])) {
        return PyErr_Format(PyExc_TypeError, "expected _encode_block(indexes, elements)");
    }
    Output out = {0};
    for (Py_ssize_t i = 0; i < Py_SIZE(args[0]); i++) {
        Slice element = slice_of(PyList_GET_ITEM(args[1], i));
        long long number;
        native_put_rdb_length(&out, PyLong_AsUnsignedLongLong(PyList_GET_ITEM(args[0], i)));
        if (native_int64(element.data, element.size, &number) && number >> TAGGED_INTEGER_BITS == -(number < 0)) {
            native_put_rdb_length(&out, TAG_INTEGER);
            native_put(&out, &number, sizeof number);
        } else {
            native_put_rdb_length(&out, element.size <= SHORT_STRING_MAX_BYTES ? TAG_SHORT_STRING : TAG_STRING);
            native_put_rdb_string(&out, element);
        }
    }
    PyObject *encoded = out.failed ? PyErr_NoMemory() : PyBytes_FromStringAndSize(out.data, (Py_ssize_t)out.size);
    PyMem_RawFree(out.data);
    return encoded;
}

PyMethodDef native_rdb_array_functions[] = {
    {"array_encoded", (PyCFunction)array_encoded, METH_FASTCALL},
    {"rdb_array_elements", rdb_array_elements, METH_VARARGS},
    {NULL},
};
