/* Iteration over a collection's elements in any representation: a dict or Table, a packed value
   (node/storage/types/packed.py), or a list's nodes (node/storage/types/list/value.py). */

#include "rdb.h"

/* -- Packed values (msgpack) */

static uint64_t take_big_endian(const unsigned char **at, int width) {
    uint64_t number = 0;
    for (int i = 0; i < width; i++) {
        number = number << 8 | *(*at)++;
    }
    return number;
}

/* Read a msgpack header of the given type and return its count, or -1 for another type. */
static int64_t take_header(PackedIter *packed, unsigned small, unsigned small_bits, unsigned large) {
    if (packed->at >= packed->end) {
        return -1;
    }
    unsigned first = *packed->at++;
    if (first >> small_bits == small >> small_bits) {
        return first & ((1u << small_bits) - 1);
    }
    int width = first == large ? 2 : first == large + 1 ? 4 : 0;
    return width == 0 || packed->end - packed->at < width ? -1 : (int64_t)take_big_endian(&packed->at, width);
}

bool native_open_packed(PackedIter *packed, Slice string) {
    if (string.size <= 0) {
        return false;
    }
    const unsigned char *data = (const unsigned char *)string.data;
    *packed = (PackedIter){data, data + string.size, 0};
    bool is_map = data[0] >> 4 == 8 || data[0] >= 0xDE;
    int64_t count = is_map ? take_header(packed, 0x80, 4, 0xDE) : take_header(packed, 0x90, 4, 0xDC);
    packed->left = count < 0 ? 0 : is_map ? 2 * (size_t)count : (size_t)count;
    return count >= 0;
}

bool native_next_packed(PackedIter *packed, Slice *string) {
    if (packed->left == 0) {
        return false;
    }
    packed->left--;
    int64_t size = take_header(packed, 0xA0, 5, 0xDA);
    if (size < 0 || size > packed->end - packed->at) {
        return false;
    }
    *string = (Slice){(const char *)packed->at, size};
    packed->at += size;
    return true;
}

size_t native_put_score(unsigned char *at, double score) {
    int64_t number = score >= INT32_MIN && score <= UINT32_MAX ? (int64_t)score : 0;
    if (number != score) {
        *at = PACKED_DOUBLE;
        memcpy(&number, &score, sizeof score);
    } else if (number < PACKED_FIXINT_MIN) {
        *at = PACKED_INT8 + (number < INT8_MIN) + (number < INT16_MIN);
    } else if (number > INT8_MAX) {
        *at = PACKED_UINT8 + (number > UINT8_MAX) + (number > UINT16_MAX);
    } else {
        *at = (unsigned char)number;
        return 1;
    }
    size_t width = 1u << (*at & 3);
    memcpy(at + 1, &(uint64_t){__builtin_bswap64((uint64_t)number << (64 - 8 * width))}, width);
    return 1 + width;
}

bool native_next_scored(PackedIter *packed, Scored *scored) {
    return native_next_packed(packed, &scored->member) && native_next_score(packed, &scored->score);
}

static bool next_of_packed(ElementIter *elements, Slice *string) {
    return native_next_packed(&elements->packed, string);
}

bool native_iter_packed(ElementIter *elements, Slice packed) {
    *elements = (ElementIter){.next = next_of_packed};
    return native_open_packed(&elements->packed, (Slice){packed.data + 1, packed.size - 1});
}

/* -- Mappings and lists */

/* Return the entry's value. `data` is NULL if it is not a string. */
static Slice string_of(const Entry *entry) {
    return !native_is_string(entry)  ? (Slice){NULL, 0}
        : entry->kind == KIND_STRING ? entry->string
                                     : slice_of(entry->object);
}

static bool next_of_mapping(ElementIter *elements, Slice *string) {
    Entry entry;
    if (elements->has_value) {
        elements->has_value = false;
        *string = elements->value;
        return true;
    }
    if (!native_next_entry(&elements->entries, &entry)) {
        return false;
    }
    *string = entry.key;
    elements->has_value = elements->has_values;
    elements->value = elements->has_values ? string_of(&entry) : entry.key;
    elements->failed = elements->failed || string->data == NULL || elements->value.data == NULL;
    return !elements->failed;
}

bool native_iter_mapping(ElementIter *elements, PyObject *mapping, bool has_values) {
    *elements = (ElementIter){.next = next_of_mapping, .has_values = has_values};
    return native_iter_entries(mapping, &elements->entries);
}

static bool next_of_nodes(ElementIter *elements, Slice *string) {
    while (!native_next_packed(&elements->packed, string)) {
        if (elements->node == PyList_GET_SIZE(elements->nodes)) {
            return false;
        }
        PyObject *node = PyList_GET_ITEM(elements->nodes, elements->node);
        if (PyUnicode_CheckExact(node)) {
            native_open_packed(&elements->packed,
                               (Slice){(char *)PyUnicode_DATA(node) + 1, PyUnicode_GET_LENGTH(node) - 1});
        } else if (elements->offset < PyList_GET_SIZE(node)) {
            *string = slice_of(PyList_GET_ITEM(node, elements->offset++));
            return true;
        }
        elements->node++;
        elements->offset = 0;
    }
    return true;
}

bool native_iter_list(ElementIter *elements, PyObject *nodes) {
    *elements = (ElementIter){.next = next_of_nodes, .nodes = nodes};
    return nodes != NULL && PyList_CheckExact(nodes);
}
