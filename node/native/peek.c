/* The inside of deques, arrays and dicts. Snapshots read it without a reference to anything: who takes one writes to that
   object's page. Defragmentation moves it.

   It is no public interface of CPython. On versions where it isn't known here, it is neither read like this nor moved. */

#include "memory.h"
#include "rdb.h"

#if PY_VERSION_HEX >= 0x030B0000 && PY_VERSION_HEX < 0x030F0000 && !defined(Py_GIL_DISABLED)

#define BLOCK_ITEMS 64 /* CPython's BLOCKLEN */

typedef struct Block {
    struct Block *left;
    PyObject *items[BLOCK_ITEMS];
    struct Block *right;
} Block;

typedef struct {
    PyObject_VAR_HEAD
    Block *first, *last;
    Py_ssize_t first_index, last_index;
    size_t state; /* an iterator that finds another one refuses to go on */
} Deque;

bool native_items_of(PyObject *deque, Items *items) {
    if (!IS(deque, deque)) {
        return false;
    }
    const Deque *opened = (const Deque *)deque;
    *items = (Items){.block = opened->first, .index = opened->first_index, .left = Py_SIZE(deque)};
    return true;
}

PyObject *native_next_item(Items *items) {
    if (items->left == 0) {
        return NULL;
    }
    const Block *block = items->block;
    if (items->index == BLOCK_ITEMS) {
        items->block = block = block->right;
        items->index = 0;
    }
    items->left--;
    return block->items[items->index++];
}

typedef struct {
    PyObject_VAR_HEAD
    double *items;
} Array;

const double *native_doubles(PyObject *array) {
    return IS(array, array) ? ((const Array *)array)->items : NULL;
}

void native_defragment_array(PyObject *array) {
    PyByteArrayObject *bytes = (PyByteArrayObject *)array;
    if (IS(array, array)) {
        ((Array *)array)->items = native_defragmented(((Array *)array)->items);
    } else if (native_is_sparse(bytes->ob_bytes)) {
        Py_ssize_t skipped = bytes->ob_start - bytes->ob_bytes;
        bytes->ob_bytes = native_move(bytes->ob_bytes);
        bytes->ob_start = bytes->ob_bytes + skipped;
    }
}

size_t native_defragment_deque(PyObject *self, size_t first, size_t count, Visit *visit, PyObject *pending) {
    Deque *deque = (Deque *)self;
    size_t size = (size_t)Py_SIZE(self), index = (size_t)deque->first_index + first;
    if (first >= size) {
        return 0;
    }
    count += first / BLOCK_ITEMS; /* the way to `first` takes so many steps: it isn't gone for a few elements only */
    Block *block = deque->first;
    for (size_t at = first; at < size && at < first + count; at++, index++) {
        for (; index >= BLOCK_ITEMS; index -= BLOCK_ITEMS) {
            block = block->right;
        }
        if ((at == 0 || index == 0) && native_is_sparse(block)) {
            Block **from_left = block == deque->first ? &deque->first : &block->left->right;
            Block **from_right = block == deque->last ? &deque->last : &block->right->left;
            *from_left = *from_right = block = native_move(block);
            deque->state++;
        }
        visit(&block->items[index], pending);
    }
    return first + count < size ? first + count : 0;
}

typedef struct {
    Py_ssize_t references;
    uint8_t log2_size, log2_index_bytes, kind;
    uint32_t version;
    Py_ssize_t usable, entries;
    char indices[];
} DictKeys;

typedef struct {
    Py_hash_t hash;
    PyObject *key, *value; /* NULL where one was deleted */
} DictEntry;

#define KEYS_GENERAL 0 /* CPython's DICT_KEYS_GENERAL; a dict of str has other entries, and may share them */

/* How many entries there are, from `*entries` on. */
static size_t entries_of(PyObject *dict, DictEntry **entries) {
    DictKeys *keys = (DictKeys *)((PyDictObject *)dict)->ma_keys;
    *entries = (DictEntry *)(keys->indices + ((size_t)1 << keys->log2_index_bytes));
    return keys->kind == KEYS_GENERAL ? (size_t)keys->entries : 0;
}

size_t native_defragment_dict(PyObject *dict, size_t first, size_t count, Visit *visit, PyObject *pending) {
    DictEntry *entries;
    if (entries_of(dict, &entries) > 0) {
        ((PyDictObject *)dict)->ma_keys = native_defragmented(((PyDictObject *)dict)->ma_keys);
    }
    size_t size = entries_of(dict, &entries);
    for (size_t at = first; at < size && at < first + count; at++) {
        PyObject *key = entries[at].key;
        if (key != NULL && (PyBytes_CheckExact(key) || PyLong_CheckExact(key))) { /* others may be hashed by their address */
            visit(&entries[at].key, pending);
        }
        visit(&entries[at].value, pending);
    }
    return first + count < size ? first + count : 0;
}

void *native_dict_key_place(PyObject *dict, PyObject *key) {
    DictEntry *entries = NULL;
    for (size_t left = PyDict_CheckExact(dict) ? entries_of(dict, &entries) : 0; left > 0; left--, entries++) {
        if (entries->key == key) {
            return &entries->key;
        }
    }
    return NULL;
}

#else

void native_defragment_array(PyObject *array) {}

size_t native_defragment_deque(PyObject *self, size_t first, size_t count, Visit *visit, PyObject *pending) {
    return 0;
}

size_t native_defragment_dict(PyObject *dict, size_t first, size_t count, Visit *visit, PyObject *pending) {
    return 0;
}

void *native_dict_key_place(PyObject *dict, PyObject *key) {
    return NULL;
}

bool native_items_of(PyObject *deque, Items *items) {
    return false;
}

PyObject *native_next_item(Items *items) {
    return NULL;
}

const double *native_doubles(PyObject *array) {
    return NULL;
}

#endif
