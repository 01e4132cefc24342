/* Reading and writing the RDB format and listpacks.

   Writers must not take references to anything in the keyspace. In a forked process, changing reference counts would
   copy every page. */

#ifndef PYREDIS_RDB_H
#define PYREDIS_RDB_H

#include "../native.h"
#include <stdint.h>

#if PY_BIG_ENDIAN
#error "The C extension requires a little-endian machine"
#endif

/* -- Listpack elements (listpack.c) */

#define LISTPACK_HEADER_BYTES 6
#define LISTPACK_END 0xFF
#define LISTPACK_COUNT_UNKNOWN 65535
#define LISTPACK_ELEMENT_MAX_BYTES 10 /* overhead, excluding the string itself */

/* Write an element and return its end. */
unsigned char *native_put_listpack_integer(unsigned char *at, int64_t value);
unsigned char *native_put_listpack_string(unsigned char *at, Slice string);

typedef struct {
    const unsigned char *string; /* NULL for an integer */
    int64_t number;              /* the integer, or the string's length */
} Element;

/* Read the element at `*at` and advance. Returns false if it is truncated or its back length is wrong. */
bool native_next_element(const unsigned char **at, const unsigned char *end, Element *element);

/* -- A growable output buffer (write.c) */

typedef struct {
    char *data;
    size_t size, capacity;
    bool failed; /* out of memory, or an invalid value; the contents must be discarded */
    bool is_uncompressed;
} Output;

/* Reserve `more` bytes at the end and return their address, or NULL if out of memory. The caller updates `size`. */
char *native_reserve(Output *out, size_t more);
void native_put(Output *out, const void *data, size_t size);
void native_put_rdb_length(Output *out, uint64_t length);

/* Write an LZF-compressed string. Returns false if that saves nothing or `rdbcompression` is off. */
bool native_put_compressed(Output *out, Slice string);

/* Write a string, as an integer if it fits in 32 bits, and compressed if it is long. */
void native_put_rdb_string(Output *out, Slice string);

/* -- Input (read.c). These functions return false for truncated or invalid data. */

typedef struct {
    const unsigned char *at, *end;
    char digits[NUMBER_MAX_BYTES];
    Output string;
} Input;

bool native_read_rdb_length(Input *in, uint64_t *length);

/* Read a string. The result may point into `in->digits` or `in->string`, and is valid until the next read. The caller
   frees `in->string`. */
bool native_read_rdb_string(Input *in, Slice *string);
Slice native_format_integer(Input *in, int64_t number);

/* Point `in` at the elements of a listpack. `count` receives the element count from its header. */
bool native_open_listpack(Slice blob, Input *in, Py_ssize_t *count);
bool native_next_listpack_string(Input *in, Slice *string);

/* Read a stream of one block, without groups or producers (types/stream.c). Returns NULL if Python must read it. */
PyObject *native_read_stream(Input *in, bool has_idmp);

/* -- CPython internals (internals.c) */

/* Return the items of an array("d"), or NULL if the object is not an array. */
const double *native_array_items(PyObject *array);

/* -- Iteration over the elements of collections (element_iter.c) */

typedef struct {
    const unsigned char *at, *end;
    size_t left;
} PackedIter; /* an iterator over msgpack elements */

typedef struct ElementIter {
    bool (*next)(struct ElementIter *elements, Slice *string);
    EntryIter entries;
    bool has_values;
    bool has_value; /* `value` has not been returned yet */
    Slice value;
    PackedIter packed;
    PyObject *nodes;         /* borrowed: those of a List */
    Py_ssize_t node, offset; /* the next element in them */
    bool failed;             /* an element was not a string */
} ElementIter;

/* Iterate over a mapping's keys, or keys and values. These functions return false for an unknown type. */
bool native_iter_mapping(ElementIter *elements, PyObject *mapping, bool has_values);

/* Iterate over a packed collection (node/storage/types/packed.py). */
bool native_iter_packed(ElementIter *elements, Slice packed);

/* Iterate over a List's nodes. */
bool native_iter_list(ElementIter *elements, PyObject *nodes);

/* Begin to read a msgpack array or map. */
bool native_open_packed(PackedIter *packed, Slice string);

/* Read the next string, or the next member and score of a packed sorted set. */
bool native_next_packed(PackedIter *packed, Slice *string);
bool native_next_scored(PackedIter *packed, Scored *scored);

/* -- The scores of a packed sorted set: msgpack's shortest integer of up to 32 bits, or else a double */

#define SCORE_MAX_BYTES 9
enum { PACKED_DOUBLE = 0xCB, PACKED_UINT8 = 0xCC, PACKED_INT8 = 0xD0, PACKED_FIXINT_MIN = -32 };

/* Write a score and return its size. Like a listpack, this drops the sign of zero. */
size_t native_put_score(unsigned char *at, double score);

static inline bool native_next_score(PackedIter *packed, double *score) {
    const unsigned char *at = packed->at;
    if (packed->left == 0 || at >= packed->end) {
        return false;
    }
    int tag = *at++, width = (int8_t)tag >= PACKED_FIXINT_MIN ? 0 : 1 << (tag & 3);
    if (width > packed->end - at) {
        return false;
    }
    if (width == sizeof *score) {
        uint64_t bits;
        memcpy(&bits, at, sizeof bits);
        memcpy(score, &(uint64_t){__builtin_bswap64(bits)}, sizeof bits);
        at += sizeof bits;
    } else {
        int64_t number = width == 0 ? (int8_t)tag : tag >= PACKED_INT8 ? (int8_t)*at++ : *at++;
        while (--width > 0) {
            number = number * 256 + *at++;
        }
        *score = (double)number;
    }
    *packed = (PackedIter){at, packed->end, packed->left - 1};
    return true;
}

/* -- The members of an intset, packed or in a snapshot: ascending little-endian integers of one width */

typedef struct {
    const unsigned char *data;
    size_t count, width;
} Intset;

static inline Intset intset_of(PackedIter packed) {
    return (Intset){packed.at, packed.left, packed.left == 0 ? 0 : (size_t)(packed.end - packed.at) / packed.left};
}

static inline int64_t intset_at(Intset set, size_t index) {
    const unsigned char *at = set.data + index * set.width;
    switch (set.width) {
    case 2: return *(int16_t *)memcpy(&(int16_t){0}, at, 2);
    case 4: return *(int32_t *)memcpy(&(int32_t){0}, at, 4);
    case 8: return *(int64_t *)memcpy(&(int64_t){0}, at, 8);
    default: return 0;
    }
}

static inline uint32_t intset_width(int64_t number) {
    return number == (int16_t)number ? 2 : number == (int32_t)number ? 4 : 8;
}

/* -- DUMP payloads (load.c) */

PyObject *native_rdb_value(PyObject *module, PyObject *args);

/* -- Values (save_values.c) */

/* A state machine that writes one value in bounded steps. */
typedef struct ValueWriter {
    void (*write)(struct ValueWriter *writer,
                  Output *out); /* the next step, which sets its successor; NULL at the end */
    void (*then)(struct ValueWriter *writer, Output *out); /* the step after `string` has been written */
    Slice string;
    ElementIter elements;
    Py_ssize_t count, size;
    PyObject *scores, *members; /* borrowed: the blocks of a sorted set's index */
    Output scratch, order;      /* buffers that are reused between values */
} ValueWriter;

/* Prepare to write a value. Returns its RDB type, or -1 if Python must write it. Changes only `writer`. */
int native_begin_value(ValueWriter *writer, const Entry *entry);

PyObject *native_listpack_encoded(PyObject *module, PyObject *strings);

extern PyTypeObject native_snapshot_type;

#endif
