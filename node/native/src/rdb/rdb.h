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

/* Read the next string, the next score of a packed sorted set, or both. */
bool native_next_packed(PackedIter *packed, Slice *string);
bool native_next_score(PackedIter *packed, double *score);
bool native_next_scored(PackedIter *packed, Scored *scored);

/* Write a score of a packed sorted set. */
#define SCORE_BYTES 9
static inline void native_put_score(unsigned char *at, double score) {
    uint64_t bits;
    score += 0.0; /* a listpack has no negative zero */
    memcpy(&bits, &score, sizeof bits);
    *at = 0xCB;
    memcpy(at + 1, &(uint64_t){__builtin_bswap64(bits)}, sizeof bits);
}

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

extern PyTypeObject native_snapshot_type;

#endif
