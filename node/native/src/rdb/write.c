/* Writing RDB lengths and strings to a growable buffer. It mirrors node/storage/codecs/rdb.py. */

#include "rdb.h"

#define INITIAL_CAPACITY_BYTES 4096
#define LZF_HEAD_MAX_BYTES 19 /* the encoding byte and two lengths */
#define INTEGER_TEXT_MAX_BYTES 11 /* length of "-2147483648" */

char *native_reserve(Output *out, size_t more) {
    if (out->capacity - out->size >= more && out->data != NULL) {
        return out->data + out->size;
    }
    size_t capacity = out->capacity < INITIAL_CAPACITY_BYTES ? INITIAL_CAPACITY_BYTES : 2 * out->capacity;
    capacity = capacity - out->size < more ? out->size + more : capacity;
    char *data = PyMem_RawRealloc(out->data, capacity);
    if (data == NULL) {
        out->failed = true;
        return NULL;
    }
    out->data = data;
    out->capacity = capacity;
    return data + out->size;
}

void native_put(Output *out, const void *data, size_t size) {
    char *at = native_reserve(out, size);
    if (at != NULL) {
        memcpy(at, data, size);
        out->size += size;
    }
}

static void put_big_endian(unsigned char *at, uint64_t number, int width) {
    for (int i = width - 1; i >= 0; i--) {
        *at++ = (unsigned char)(number >> (8 * i));
    }
}

void native_put_rdb_length(Output *out, uint64_t length) {
    unsigned char bytes[9];
    int size = length < 1 << 6 ? 1 : length < 1 << 14 ? 2 : length <= UINT32_MAX ? 5 : 9;
    if (size <= 2) {
        put_big_endian(bytes, size == 1 ? length : length | 0x4000, size);
    } else {
        bytes[0] = size == 5 ? 0x80 : 0x81;
        put_big_endian(bytes + 1, length, size - 1);
    }
    native_put(out, bytes, (size_t)size);
}

bool native_put_compressed(Output *out, Slice string) {
    size_t size = (size_t)string.size;
    char *at = native_reserve(out, LZF_HEAD_MAX_BYTES + size);
    size_t packed =
        at == NULL || out->is_uncompressed ? 0 : native_compress(string.data, size, at + LZF_HEAD_MAX_BYTES);
    if (packed == 0) {
        return false;
    }
    native_put(out, "\xC3", 1);
    native_put_rdb_length(out, packed);
    native_put_rdb_length(out, size);
    memmove(out->data + out->size, at + LZF_HEAD_MAX_BYTES, packed);
    out->size += packed;
    return true;
}

void native_put_rdb_string(Output *out, Slice string) {
    long long number;
    if (string.size <= INTEGER_TEXT_MAX_BYTES && native_int64(string.data, string.size, &number) && number >= INT32_MIN
        && number <= INT32_MAX) {
        int kind = number >= INT8_MIN && number <= INT8_MAX ? 0 : number >= INT16_MIN && number <= INT16_MAX ? 1 : 2;
        unsigned char bytes[5] = {(unsigned char)(0xC0 | kind)};
        for (int i = 0; i < 1 << kind; i++) {
            bytes[i + 1] = (unsigned char)((uint64_t)number >> (8 * i));
        }
        native_put(out, bytes, 1 + ((size_t)1 << kind));
        return;
    }
    if (string.size > LZF_INPUT_MIN && native_put_compressed(out, string)) {
        return;
    }
    native_put_rdb_length(out, (uint64_t)string.size);
    native_put(out, string.data, (size_t)string.size);
}
