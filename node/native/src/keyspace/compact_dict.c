/* CompactDict: a dict with bytes keys that stores each entry as one block of memory instead of Python objects.

   A block holds a header, an optional expiry time, optional LRU/LFU metadata, the key and the value. Each element of
   `cells` combines a block's address with a tag of 16 hash bits. The cells are sorted by tag and have no gaps. Tags are
   evenly distributed, so a key's position can be estimated to within a few cells. Insertion shifts the later cells, so
   large mappings are partitioned into a Table.

   Short strings, packed collections, integers and None are copied into the block, and reading creates a new object.
   Other values are stored by reference, as are long keys. None of these can refer back to the CompactDict, so it does
   not take part in garbage collection.

   An entry whose value is a float, a sorted set's member, has no block. Its cell points to the key object, which the
   score index shares, and its score is at the same index in an array that follows the cells. */

#include "../alloc/alloc.h"
#include <stddef.h>

#define TAG_SHIFT 48
#define ADDRESS_MASK (((uint64_t)1 << TAG_SHIFT) - 1)
#define IS_SCORED 1 /* flag in a cell, below the alignment of its address: it points to the key object */
#define IS_EXPIRING 2 /* flag in a cell: a copy of HAS_EXPIRY, so that a search for TTLs reads no other blocks */
#define PREFETCH_DISTANCE 8
#define HASH_SHIFT 32 /* Table and ExpiryIndex use the low bits of the hash */
#define STEP_BYTES 16 /* allocation granularity */
#define SMALL_MAX_BYTES 512 /* larger blocks have coarser size classes */
#define INLINE_MAX_BYTES 256 /* longer strings stay objects: copying would cost more than their header saves */
#define CAPACITY_STEP 2
#define SCORED_CAPACITY_STEP 4 /* with scores, cells are twice as large, so there are no further spare ones */
#define ENTRIES_PER_SPARE_CELL 8 /* reserve one spare cell per 8 entries, so that few insertions reallocate */

typedef struct {
    unsigned char kind, key_size;
    uint16_t value_size;
} Header; /* a size that does not fit its field follows in 8 bytes */

#define KEY_IS_OBJECT 0x80 /* flag in `kind`: the block stores a pointer to the key */
#define HAS_LRU 0x40 /* flag in `kind`: the block has LRU/LFU metadata */
#define HAS_EXPIRY 0x20 /* flag in `kind`: the block has an expiry time */
#define KEY_LONG UINT8_MAX
#define VALUE_LONG UINT16_MAX

/* -- Blocks */

static void *block_of(uint64_t cell) {
    return (void *)(uintptr_t)(cell & (ADDRESS_MASK - IS_SCORED - IS_EXPIRING));
}

static double *scores_of(const CompactDict *dict) {
    return (double *)(dict->cells + dict->capacity);
}

static void set_block(CompactDict *dict, size_t at, void *block) {
    dict->cells[at] = (dict->cells[at] & (~ADDRESS_MASK | IS_EXPIRING)) | (uintptr_t)block;
}

static size_t take_size(const char **at, size_t size, size_t is_long) {
    if (size == is_long) {
        memcpy(&size, *at, sizeof size);
        *at += sizeof size;
    }
    return size;
}

static inline Entry read_block(const void *block) {
    Header header;
    const char *at = block;
    memcpy(&header, at, sizeof header);
    at += sizeof header;
    long long expiry_ms = 0;
    if (header.kind & HAS_EXPIRY) {
        memcpy(&expiry_ms, at, sizeof expiry_ms);
        at += sizeof expiry_ms;
    }
    uint32_t lru = 0;
    if (header.kind & HAS_LRU) {
        memcpy(&lru, at, sizeof lru);
        at += sizeof lru;
    }
    size_t key_size = take_size(&at, header.key_size, KEY_LONG), size = take_size(&at, header.value_size, VALUE_LONG);
    Entry entry = {.kind = header.kind & ~(KEY_IS_OBJECT | HAS_LRU | HAS_EXPIRY),
                   .lru = lru,
                   .has_expiry = header.kind & HAS_EXPIRY,
                   .expiry_ms = expiry_ms,
                   .key = {at, (Py_ssize_t)key_size}};
    entry.string = (Slice){at + key_size, (Py_ssize_t)size};
    if (header.kind & KEY_IS_OBJECT) {
        memcpy(&entry.key_object, at, sizeof entry.key_object);
        entry.key = slice_of(entry.key_object);
    }
    if (entry.kind != KIND_STRING && entry.kind != KIND_PACKED && entry.kind != KIND_NONE) {
        memcpy(&entry.number, entry.string.data, sizeof entry.number);
    }
    return entry;
}

static size_t key_bytes(const Entry *entry) {
    return entry->key_object != NULL ? sizeof entry->key_object : (size_t)entry->key.size;
}

static size_t lru_offset(bool has_expiry) {
    return sizeof(Header) + (has_expiry ? sizeof(long long) : 0);
}

/* Return the size of the header with the metadata. */
static size_t prefix_bytes(const Entry *entry) {
    return lru_offset(entry->has_expiry) + (entry->lru != 0 ? sizeof entry->lru : 0);
}

static size_t block_size(const Entry *entry) {
    size_t key = key_bytes(entry), value = (size_t)entry->string.size;
    size_t size = prefix_bytes(entry) + (key < KEY_LONG ? key : key + sizeof key)
        + (value < VALUE_LONG ? value : value + sizeof value);
    return size > SMALL_MAX_BYTES ? size : (size + STEP_BYTES - 1) / STEP_BYTES * STEP_BYTES;
}

static char *put_size(char *at, size_t size, size_t is_long) {
    if (size >= is_long) {
        memcpy(at, &size, sizeof size);
        at += sizeof size;
    }
    return at;
}

/* Write an entry, whose references the block now owns. The key may already be in this block. */
static void write_block(void *block, const Entry *entry) {
    size_t key = key_bytes(entry), value = (size_t)entry->string.size;
    Header header = {(unsigned char)(entry->kind | (entry->key_object != NULL ? KEY_IS_OBJECT : 0)),
                     (unsigned char)(key < KEY_LONG ? key : KEY_LONG),
                     (uint16_t)(value < VALUE_LONG ? value : VALUE_LONG)};
    if (entry->has_expiry) {
        header.kind |= HAS_EXPIRY;
        memcpy((char *)block + sizeof header, &entry->expiry_ms, sizeof entry->expiry_ms);
    }
    if (entry->lru != 0) {
        header.kind |= HAS_LRU;
        memcpy((char *)block + lru_offset(entry->has_expiry), &entry->lru, sizeof entry->lru);
    }
    memcpy(block, &header, sizeof header);
    char *at = put_size(put_size((char *)block + prefix_bytes(entry), key, KEY_LONG), value, VALUE_LONG);
    memmove(at, entry->key_object != NULL ? (const char *)&entry->key_object : entry->key.data, key);
    memcpy(at + key, entry->string.data == NULL ? (const char *)&entry->number : entry->string.data, value);
}

/* Allocate a block for an entry. Returns NULL if out of memory, or if the address does not fit in a cell. */
static void *new_block(const Entry *entry) {
    void *block = PyMem_Malloc(block_size(entry));
    if ((uintptr_t)block > ADDRESS_MASK) {
        PyMem_Free(block);
        return NULL;
    }
    return block;
}

static void free_cell(uint64_t cell) {
    if (cell & IS_SCORED) {
        Py_DECREF(block_of(cell));
        return;
    }
    Entry entry = read_block(block_of(cell));
    PyMem_Free(block_of(cell));
    Py_XDECREF(entry.key_object);
    if (entry.kind == KIND_OBJECT) {
        Py_DECREF(entry.object);
    }
}

/* -- Converting values */

void native_describe(PyObject *value, Entry *entry) {
    entry->kind = KIND_OBJECT;
    entry->object = value;
    entry->string = (Slice){NULL, sizeof entry->number}; /* also the size of the other union members */
    if (PyBytes_CheckExact(value) && PyBytes_GET_SIZE(value) <= INLINE_MAX_BYTES) {
        entry->kind = KIND_STRING;
        entry->string = slice_of(value);
    } else if (value == Py_None) {
        entry->kind = KIND_NONE;
        entry->string = (Slice){"", 0};
    } else if (PyFloat_CheckExact(value)) {
        entry->kind = KIND_SCORE;
        entry->score = PyFloat_AS_DOUBLE(value);
    } else if (PyLong_CheckExact(value)) {
        int overflow;
        long long number = PyLong_AsLongLongAndOverflow(value, &overflow);
        if (overflow == 0) {
            entry->kind = KIND_INTEGER;
            entry->number = number;
        }
    } else if (PyUnicode_CheckExact(value) && PyUnicode_KIND(value) == PyUnicode_1BYTE_KIND) {
        entry->kind = KIND_PACKED;
        entry->string = (Slice){(const char *)PyUnicode_1BYTE_DATA(value), PyUnicode_GET_LENGTH(value)};
    }
}

PyObject *native_value_of(const Entry *entry) {
    switch (entry->kind) {
    case KIND_STRING: return PyBytes_FromStringAndSize(entry->string.data, entry->string.size);
    case KIND_PACKED: return PyUnicode_DecodeLatin1(entry->string.data, entry->string.size, NULL);
    case KIND_SCORE: return PyFloat_FromDouble(entry->score);
    case KIND_INTEGER: return PyLong_FromLongLong(entry->number);
    case KIND_NONE: return Py_NewRef(Py_None);
    default: return Py_NewRef(entry->object);
    }
}

PyObject *native_key_of(const Entry *entry) {
    return entry->key_object != NULL ? Py_NewRef(entry->key_object)
                                     : PyBytes_FromStringAndSize(entry->key.data, entry->key.size);
}

/* -- Lookup */

Py_hash_t native_hash(Slice string) {
    static PyHash_FuncDef *function;
    if (function == NULL) {
        function = PyHash_GetFuncDef();
    }
    Py_hash_t hash = string.size == 0 ? 0 : function->hash(string.data, string.size);
    return hash == -1 ? -2 : hash; /* as in bytes.__hash__ */
}

static uint64_t tag_of(Py_hash_t hash) {
    return ((uint64_t)hash >> HASH_SHIFT & 0xFFFF) << TAG_SHIFT;
}

/* Return the index of the first cell whose tag is at least `tag`. */
static size_t lower_bound(const CompactDict *dict, uint64_t tag) {
    const uint64_t *cells = dict->cells;
    size_t size = dict->size, at = size * (tag >> TAG_SHIFT) >> 16;
    while (at > 0 && cells[at - 1] >= tag) {
        at--;
    }
    while (at < size && cells[at] < tag) {
        at++;
    }
    return at;
}

/* Return the key's index and fill `entry`. If the key is absent, return the insertion point. */
static size_t find(const CompactDict *dict, Slice key, uint64_t tag, Entry *entry, bool *is_present) {
    size_t at = lower_bound(dict, tag);
    for (*is_present = false; at < dict->size && (dict->cells[at] ^ tag) <= ADDRESS_MASK; at++) {
        *entry = native_compact_at(dict, at);
        *is_present = entry->key.size == key.size && memcmp(entry->key.data, key.data, (size_t)key.size) == 0;
        if (*is_present) {
            break;
        }
    }
    return at;
}

bool native_compact_find(const CompactDict *dict, Slice key, Py_hash_t hash, Entry *entry) {
    bool is_present;
    find(dict, key, tag_of(hash), entry, &is_present);
    return is_present;
}

Entry native_compact_at(const CompactDict *dict, size_t at) {
    void *target = block_of(dict->cells[at]);
    if (dict->cells[at] & IS_SCORED) {
        return (Entry){.key = slice_of(target), .key_object = target, .kind = KIND_SCORE, .score = scores_of(dict)[at]};
    }
    return read_block(target);
}

const void *native_compact_cell(const CompactDict *dict, Py_hash_t hash) {
    return dict->cells + (dict->size * (tag_of(hash) >> TAG_SHIFT) >> 16);
}

const void *native_compact_block(const CompactDict *dict, Py_hash_t hash) {
    uint64_t tag = tag_of(hash);
    size_t at = lower_bound(dict, tag);
    return at < dict->size && (dict->cells[at] ^ tag) <= ADDRESS_MASK ? block_of(dict->cells[at]) : NULL;
}

/* -- Modification */

/* Return the capacity to allocate for `size` entries. */
static size_t capacity_for(size_t size, bool has_scores) {
    size_t step = has_scores ? SCORED_CAPACITY_STEP : CAPACITY_STEP;
    return (size + (has_scores ? 0 : size / ENTRIES_PER_SPARE_CELL) + step - 1) / step * step;
}

static size_t cell_bytes(bool has_scores) {
    return sizeof(uint64_t) + (has_scores ? sizeof(double) : 0);
}

/* Reallocate the cells to hold `size` entries, at least the present ones. Returns false if out of memory. */
static bool resize(CompactDict *dict, size_t size, bool has_scores) {
    size_t capacity = capacity_for(size, has_scores);
    uint64_t *cells = size == 0 || capacity > INT32_MAX ? NULL : PyMem_Malloc(capacity * cell_bytes(has_scores));
    if (cells == NULL && size > 0) {
        return false;
    }
    if (dict->size > 0) {
        memcpy(cells, dict->cells, dict->size * sizeof *cells);
        memcpy(cells + capacity, scores_of(dict), dict->has_scores ? dict->size * sizeof(double) : 0);
    }
    PyMem_Free(dict->cells);
    dict->cells = cells;
    dict->capacity = (uint32_t)capacity;
    dict->has_scores = has_scores;
    return true;
}

/* Release unused capacity. */
static void shrink_to_fit(CompactDict *dict) {
    resize(dict, dict->size, dict->has_scores);
}

/* Copy `count` cells with their scores. The ranges may overlap. */
static void move_cells(CompactDict *to, size_t to_at, const CompactDict *from, size_t at, size_t count) {
    memmove(to->cells + to_at, from->cells + at, count * sizeof *to->cells);
    if (from->has_scores) {
        memmove(scores_of(to) + to_at, scores_of(from) + at, count * sizeof(double));
    }
}

static int insert(CompactDict *dict, size_t at, uint64_t tag, const Entry *entry) {
    bool is_scored = entry->kind == KIND_SCORE;
    bool fits = (dict->size < dict->capacity && (dict->has_scores || !is_scored))
        || resize(dict, (size_t)dict->size + 1, dict->has_scores || is_scored);
    void *target = !fits ? NULL : is_scored ? entry->key_object : new_block(entry);
    if (target == NULL || (uintptr_t)target > ADDRESS_MASK) {
        PyErr_NoMemory();
        return PUT_FAILED;
    }
    Py_XINCREF(entry->key_object);
    if (entry->kind == KIND_OBJECT) {
        Py_INCREF(entry->object);
    }
    move_cells(dict, at + 1, dict, at, dict->size++ - at);
    dict->cells[at] = tag | (uintptr_t)target | (is_scored ? IS_SCORED : 0);
    if (is_scored) {
        scores_of(dict)[at] = entry->score;
    } else {
        write_block(target, entry);
    }
    if (entry->has_expiry) {
        dict->cells[at] |= IS_EXPIRING;
        summarize(&dict->expiries, 1, entry->expiry_ms);
    }
    return PUT_ADDED;
}

static void remove_at(CompactDict *dict, size_t at) {
    uint64_t cell = dict->cells[at];
    dict->expiries.count -= (cell & IS_EXPIRING) != 0;
    move_cells(dict, at, dict, at + 1, --dict->size - at);
    if (dict->size < dict->capacity / 2u) {
        shrink_to_fit(dict);
    }
    free_cell(cell);
}

/* Replace the value of the entry `before` at index `at`, keeping its key, expiry time and LRU/LFU metadata. */
static int replace(CompactDict *dict, size_t at, const Entry *value, const Entry *before) {
    if (value->kind == KIND_SCORE && before->kind == KIND_SCORE) {
        scores_of(dict)[at] = value->score;
        return PUT_REPLACED;
    }
    if (value->kind == KIND_SCORE || before->kind == KIND_SCORE) { /* only one of them has a block */
        if (insert(dict, at, dict->cells[at] & ~ADDRESS_MASK, value) == PUT_FAILED) {
            return PUT_FAILED;
        }
        remove_at(dict, at + 1);
        return PUT_REPLACED;
    }
    void *block = block_of(dict->cells[at]), *moved = NULL;
    Entry entry = *value;
    entry.key = before->key;
    entry.lru = before->lru;
    entry.has_expiry = before->has_expiry;
    entry.expiry_ms = before->expiry_ms;
    entry.key_object = before->key_object;
    if (block_size(&entry) != block_size(before)) {
        moved = new_block(&entry);
        if (moved == NULL) {
            PyErr_NoMemory();
            return PUT_FAILED;
        }
    }
    PyObject *old = before->kind == KIND_OBJECT ? before->object : NULL;
    if (entry.kind == KIND_OBJECT) {
        Py_INCREF(entry.object);
    }
    write_block(moved != NULL ? moved : block, &entry);
    if (moved != NULL) {
        set_block(dict, at, moved);
        PyMem_Free(block);
    }
    Py_XDECREF(old);
    return PUT_REPLACED;
}

int native_compact_store(CompactDict *dict, Py_hash_t hash, const Entry *entry, bool flat_only, PyObject **before) {
    Entry old;
    bool is_present;
    uint64_t tag = tag_of(hash);
    size_t at = find(dict, entry->key, tag, &old, &is_present);
    if (!is_present) {
        return insert(dict, at, tag, entry);
    }
    if (flat_only && !native_is_flat(&old) && (old.kind != KIND_PACKED || native_is_flat(entry))) {
        return PUT_SKIPPED;
    }
    if (before != NULL && (*before = native_value_of(&old)) == NULL) {
        return PUT_FAILED;
    }
    return replace(dict, at, entry, &old);
}

bool native_compact_locate(const CompactDict *dict, PyObject *key, size_t *at, Entry *entry) {
    bool is_present;
    *at = find(dict, slice_of(key), tag_of(PyObject_Hash(key)), entry, &is_present);
    return is_present && entry->kind != KIND_SCORE;
}

/* Move an entry whose metadata has changed in size to a new block. Returns false if out of memory. */
static bool rewrite(CompactDict *dict, size_t at, const Entry *entry) {
    void *moved = new_block(entry);
    if (moved != NULL) {
        write_block(moved, entry);
        PyMem_Free(block_of(dict->cells[at]));
        set_block(dict, at, moved);
    }
    return moved != NULL;
}

void native_compact_set_lru(CompactDict *dict, size_t at, uint32_t lru) {
    Header *block = block_of(dict->cells[at]);
    if (block->kind & HAS_LRU) {
        memcpy((char *)block + lru_offset(block->kind & HAS_EXPIRY), &lru, sizeof lru);
        return;
    }
    Entry entry = read_block(block);
    entry.lru = lru;
    rewrite(dict, at, &entry);
}

bool native_compact_set_expiry(CompactDict *dict, size_t at, const long long *when_ms) {
    int change = (when_ms != NULL) - ((dict->cells[at] & IS_EXPIRING) != 0);
    if (change != 0) {
        Entry entry = read_block(block_of(dict->cells[at]));
        entry.has_expiry = when_ms != NULL;
        if (!rewrite(dict, at, &entry)) {
            return false;
        }
        dict->cells[at] ^= IS_EXPIRING;
    }
    if (when_ms != NULL) {
        memcpy((char *)block_of(dict->cells[at]) + sizeof(Header), when_ms, sizeof *when_ms);
    }
    summarize(&dict->expiries, change, when_ms != NULL ? *when_ms : NEVER_MS);
    return true;
}

bool native_compact_next_expiry(const CompactDict *dict, size_t *at, long long *when_ms) {
    for (size_t i = *at; i < dict->size; i++) {
        if (i + PREFETCH_DISTANCE < dict->size && dict->cells[i + PREFETCH_DISTANCE] & IS_EXPIRING) {
            prefetch(block_of(dict->cells[i + PREFETCH_DISTANCE]));
        }
        if (dict->cells[i] & IS_EXPIRING) {
            memcpy(when_ms, (char *)block_of(dict->cells[i]) + sizeof(Header), sizeof *when_ms);
            *at = i;
            return true;
        }
    }
    return false;
}

static bool needs_key_object(const Entry *entry) {
    return entry->kind == KIND_SCORE || entry->key.size > INLINE_MAX_BYTES;
}

Entry native_entry_of(PyObject *key, PyObject *value) {
    Entry entry = {.key = slice_of(key)};
    native_describe(value, &entry);
    entry.key_object = needs_key_object(&entry) ? key : NULL;
    return entry;
}

bool native_compact_remove(CompactDict *dict, PyObject *key) {
    Entry entry;
    bool is_present;
    size_t at = find(dict, slice_of(key), tag_of(PyObject_Hash(key)), &entry, &is_present);
    if (is_present) {
        remove_at(dict, at);
    }
    return is_present;
}

static void clear(CompactDict *dict) {
    uint64_t *cells = dict->cells;
    size_t size = dict->size;
    dict->cells = NULL;
    dict->size = dict->capacity = 0;
    dict->expiries = NO_EXPIRIES;
    for (size_t at = 0; at < size; at++) {
        free_cell(cells[at]);
    }
    PyMem_Free(cells);
}

CompactDict *native_compact_new(size_t capacity, bool has_scores) {
    CompactDict *result = PyObject_New(CompactDict, &native_compact_type);
    if (result != NULL) {
        result->cells = NULL;
        result->size = result->capacity = 0;
        result->expiries = NO_EXPIRIES;
        if (!resize(result, capacity, has_scores)) {
            Py_DECREF(result);
            PyErr_NoMemory();
            return NULL;
        }
    }
    return result;
}

void native_compact_split(CompactDict *dict, Py_hash_t bit, CompactDict *const half[2]) {
    for (size_t at = 0; at < dict->size; at++) {
        if (at + PREFETCH_DISTANCE < dict->size) {
            prefetch(block_of(dict->cells[at + PREFETCH_DISTANCE]));
        }
        Entry entry = native_compact_at(dict, at);
        Py_hash_t hash = entry.key_object != NULL ? PyObject_Hash(entry.key_object) : native_hash(entry.key);
        CompactDict *to = half[(hash & bit) != 0];
        move_cells(to, to->size++, dict, at, 1);
        if (entry.has_expiry) {
            summarize(&to->expiries, 1, entry.expiry_ms);
        }
    }
    dict->size = 0;
    clear(dict);
    shrink_to_fit(half[0]);
    shrink_to_fit(half[1]);
}

void native_compact_join(CompactDict *one, CompactDict *other, CompactDict *joined) {
    size_t first = 0, second = 0;
    while (first < one->size || second < other->size) {
        bool is_first = second == other->size || (first < one->size && one->cells[first] < other->cells[second]);
        move_cells(joined, joined->size++, is_first ? one : other, is_first ? first++ : second++, 1);
    }
    joined->expiries = one->expiries;
    summarize(&joined->expiries, (Py_ssize_t)other->expiries.count, other->expiries.first_ms);
    one->size = other->size = 0;
    clear(one);
    clear(other);
}

/* -- Defragmentation */

/* A long string is a bytes object and cannot move, but it is immutable, so a fresh copy can take its place. */
static void reallocate_string(CompactDict *dict, size_t at, const Entry *entry) {
    if (Py_REFCNT(entry->object) > 1 || !native_should_move(entry->object)) {
        return;
    }
    PyObject *copy = PyBytes_FromStringAndSize(PyBytes_AS_STRING(entry->object), PyBytes_GET_SIZE(entry->object));
    if (copy != NULL) {
        Entry value;
        native_describe(copy, &value);
        replace(dict, at, &value, entry);
        Py_DECREF(copy);
    }
    PyErr_Clear(); /* out of memory: keep the old string */
}

size_t native_compact_defragment(CompactDict *dict, size_t first, size_t count, PyObject *pending) {
    dict->cells = first == 0 ? native_defrag_block(dict->cells) : dict->cells;
    for (size_t at = first; at < dict->size && at < first + count; at++) {
        if (dict->cells[at] & IS_SCORED) {
            continue;
        }
        set_block(dict, at, native_defrag_block(block_of(dict->cells[at])));
        Entry entry = native_compact_at(dict, at);
        if (entry.kind == KIND_OBJECT && PyBytes_CheckExact(entry.object)) {
            reallocate_string(dict, at, &entry);
        } else if (entry.kind == KIND_OBJECT) {
            native_defrag_later(pending, entry.object);
        }
    }
    return first + count < dict->size ? first + count : 0;
}

/* -- Python interface */

static bool is_key(PyObject *key) {
    if (!PyBytes_CheckExact(key)) {
        PyErr_Format(PyExc_TypeError, "key must be bytes, not %s", Py_TYPE(key)->tp_name);
        return false;
    }
    return true;
}

static PyObject *subscript(PyObject *self, PyObject *key) {
    PyObject *value = native_mapping_get(self, key);
    if (value == NULL && !PyErr_Occurred()) {
        PyErr_SetObject(PyExc_KeyError, key);
    }
    return value;
}

static int assign(PyObject *self, PyObject *key, PyObject *value) {
    if (!is_key(key)) {
        return -1;
    }
    if (value != NULL) {
        return native_mapping_put(self, key, value, false, NULL) == PUT_FAILED ? -1 : 0;
    }
    if (!native_compact_remove((CompactDict *)self, key)) {
        PyErr_SetObject(PyExc_KeyError, key);
        return -1;
    }
    return 0;
}

static int contains(PyObject *self, PyObject *key) {
    Entry entry;
    return PyBytes_CheckExact(key)
        && native_compact_find((CompactDict *)self, slice_of(key), PyObject_Hash(key), &entry);
}

static Py_ssize_t length(PyObject *self) {
    return ((CompactDict *)self)->size;
}

static PyObject *pop_method(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *value = table_get(self, args, count);
    if (value != NULL) {
        native_compact_remove((CompactDict *)self, args[0]);
    }
    return value;
}

static PyObject *pair_of(const Entry *entry) {
    return native_pair(native_key_of(entry), native_value_of(entry));
}

static PyObject *popitem_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    CompactDict *dict = (CompactDict *)self;
    if (dict->size == 0) {
        PyErr_SetString(PyExc_KeyError, "popitem(): dictionary is empty");
        return NULL;
    }
    Entry entry = native_compact_at(dict, dict->size - 1);
    PyObject *pair = pair_of(&entry);
    if (pair != NULL) {
        remove_at(dict, dict->size - 1);
    }
    return pair;
}

static PyObject *clear_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    clear((CompactDict *)self);
    Py_RETURN_NONE;
}

static PyObject *sizeof_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    const CompactDict *dict = (CompactDict *)self;
    return PyLong_FromSize_t(sizeof *dict + dict->capacity * cell_bytes(dict->has_scores));
}

typedef struct {
    PyObject_HEAD
    CompactDict *dict;
    size_t at;
    PyObject *(*result)(const Entry *entry);
} Iterator;

static void free_iterator(Iterator *self) {
    Py_DECREF(self->dict);
    PyObject_Free(self);
}

#define ITERATOR_AHEAD 8

static inline void prefetch_entry(const CompactDict *dict, size_t at) {
    if (at < dict->size) {
        prefetch(block_of(dict->cells[at]));
    }
}

void native_compact_prefetch(const CompactDict *dict, size_t count) {
    for (size_t at = 0; at < count; at++) {
        prefetch_entry(dict, at);
    }
}

static PyObject *iterator_next(Iterator *self) {
    if (self->at >= self->dict->size) {
        return NULL;
    }
    prefetch_entry(self->dict, self->at + ITERATOR_AHEAD);
    Entry entry = native_compact_at(self->dict, self->at++);
    return self->result(&entry);
}

PyTypeObject native_compact_iterator_type = {
    .ob_base = {PyObject_HEAD_INIT(NULL) 0},
    .tp_name = "pyredis_cluster.node.native._native.CompactDictIterator",
    .tp_basicsize = sizeof(Iterator),
    .tp_dealloc = (destructor)free_iterator,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_iter = PyObject_SelfIter,
    .tp_iternext = (iternextfunc)iterator_next,
};

static PyObject *iterate(PyObject *self, PyObject *(*result)(const Entry *entry)) {
    Iterator *iterator = PyObject_New(Iterator, &native_compact_iterator_type);
    if (iterator != NULL) {
        iterator->dict = (CompactDict *)Py_NewRef(self);
        iterator->at = 0;
        iterator->result = result;
        native_compact_prefetch(iterator->dict, ITERATOR_AHEAD);
    }
    return (PyObject *)iterator;
}

/* `filter` calls this much faster than the slot's wrapper. */
static PyObject *contains_method(PyObject *self, PyObject *key) {
    int found = contains(self, key);
    return found < 0 ? NULL : PyBool_FromLong(found);
}

static PyObject *keys_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    return iterate(self, native_key_of);
}

static PyObject *values_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    return iterate(self, native_value_of);
}

static PyObject *items_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    return iterate(self, pair_of);
}

static PyObject *iterate_keys(PyObject *self) {
    return iterate(self, native_key_of);
}

static PyObject *new_dict(PyTypeObject *type, PyObject *args, PyObject *kwargs) {
    if (kwargs != NULL || PyTuple_GET_SIZE(args) != 0) {
        return PyErr_Format(PyExc_TypeError, "CompactDict() takes no arguments");
    }
    return (PyObject *)native_compact_new(0, false);
}

static void free_dict(PyObject *self) {
    clear((CompactDict *)self);
    PyObject_Free(self);
}

static size_t string_object_bytes(Py_ssize_t size) {
    return ((size_t)size + offsetof(PyBytesObject, ob_sval) + STEP_BYTES) / STEP_BYTES * STEP_BYTES;
}

/* Return the size of an entry's cell, block and key, without a value that is stored by reference. */
static size_t stored_bytes(const Entry *entry) {
    size_t size = entry->kind == KIND_SCORE
        ? cell_bytes(true)
        : block_size(entry) + sizeof(uint64_t) + sizeof(uint64_t) / ENTRIES_PER_SPARE_CELL;
    return size + (entry->key_object == NULL ? 0 : string_object_bytes(entry->key.size));
}

static PyObject *entry_bytes(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyBytes_CheckExact(args[0])) {
        return PyErr_Format(PyExc_TypeError, "expected entry_bytes(key, value)");
    }
    Entry entry = native_entry_of(args[0], args[1]);
    size_t size = stored_bytes(&entry);
    PyObject *value_size = entry.kind == KIND_OBJECT ? PyObject_CallMethod(args[1], "__sizeof__", NULL) : NULL;
    size += value_size == NULL ? 0 : (PyLong_AsSize_t(value_size) + STEP_BYTES - 1) / STEP_BYTES * STEP_BYTES;
    Py_XDECREF(value_size);
    return PyErr_Occurred() ? NULL : PyLong_FromSize_t(size);
}

static PyObject *measure_flat_entries(PyObject *module, PyObject *args) {
    PyObject *mapping;
    Py_ssize_t count;
    EntryIter entries;
    Entry entry;
    if (!PyArg_ParseTuple(args, "On", &mapping, &count) || PyDict_Check(mapping)
        || !native_iter_entries(mapping, &entries)) {
        return PyErr_Format(PyExc_TypeError, "expected measure_flat_entries(slot, count)");
    }
    size_t size = 0;
    PyObject *others = PyList_New(0);
    for (; others != NULL && count > 0 && native_next_entry(&entries, &entry); count--) {
        if (entry.kind != KIND_OBJECT) {
            size += stored_bytes(&entry);
        } else if (PyBytes_CheckExact(entry.object)) {
            size += stored_bytes(&entry) + string_object_bytes(PyBytes_GET_SIZE(entry.object));
        } else if (native_append_item(others, native_key_of(&entry)) < 0) {
            Py_CLEAR(others);
        }
    }
    return Py_BuildValue("(nN)", (Py_ssize_t)size, others);
}

static PyObject *distribute_entries(PyObject *module, PyObject *args) {
    PyObject *source, *targets;
    int shift;
    EntryIter entries;
    Entry entry;
    bool is_valid = PyArg_ParseTuple(args, "OO!i", &source, &PyList_Type, &targets, &shift) && shift >= 0
        && shift < HASH_SHIFT && PyList_GET_SIZE(targets) > 0 && native_iter_entries(source, &entries);
    while (is_valid && native_next_entry(&entries, &entry) && (is_valid = entry.key.data != NULL)) {
        Py_hash_t hash = native_hash(entry.key);
        PyObject *target = PyList_GET_ITEM(targets, (size_t)hash >> shift & (size_t)(PyList_GET_SIZE(targets) - 1));
        entry.key_object = needs_key_object(&entry) ? entry.key_object : NULL;
        is_valid = is_compact(target);
        if (is_valid && native_compact_store((CompactDict *)target, hash, &entry, false, NULL) == PUT_FAILED) {
            return NULL;
        }
    }
    return is_valid
        ? Py_NewRef(Py_None)
        : PyErr_Format(PyExc_TypeError, "expected distribute_entries(mapping with bytes keys, targets, shift)");
}

static PyObject *collect_keys(PyObject *module, PyObject *args) {
    PyObject *dicts, *found;
    Py_ssize_t at, stop, count, size;
    const char *prefix;
    if (!PyArg_ParseTuple(args, "O!nnny#O", &PyList_Type, &dicts, &at, &stop, &count, &prefix, &size, &found)) {
        return NULL;
    }
    stop = at < 0 ? at : Py_MIN(stop, PyList_GET_SIZE(dicts));
    for (; at < stop && count > 0 && is_compact(PyList_GET_ITEM(dicts, at)); at++) {
        const CompactDict *dict = (CompactDict *)PyList_GET_ITEM(dicts, at);
        for (size_t i = 0; i < dict->size; i++, count--) {
            Entry entry = native_compact_at(dict, i);
            if (entry.key.size >= size && memcmp(entry.key.data, prefix, (size_t)size) == 0
                && native_append_item(found, native_key_of(&entry)) < 0) {
                return NULL;
            }
        }
    }
    return Py_BuildValue("(nn)", at, count);
}

static PyObject *keys_at(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2) {
        return PyErr_Format(PyExc_TypeError, "expected _keys_at(mapping, positions)");
    }
    PyObject *keys = is_compact(args[0]) ? Py_NewRef(args[0]) : PySequence_List(args[0]);
    PyObject *found = keys == NULL ? NULL : PySequence_List(args[1]);
    for (Py_ssize_t i = 0; found != NULL && i < Py_SIZE(found); i++) {
        size_t at = PyLong_AsSize_t(PyList_GET_ITEM(found, i));
        PyObject *key;
        if (at >= (size_t)PyObject_Size(keys)) {
            key = PyErr_Format(PyExc_IndexError, "no key at position %zu", at);
        } else if (is_compact(keys)) {
            Entry entry = native_compact_at((CompactDict *)keys, at);
            key = native_key_of(&entry);
        } else {
            key = Py_NewRef(PyList_GET_ITEM(keys, at));
        }
        if (key == NULL || PyList_SetItem(found, i, key) < 0) {
            Py_CLEAR(found);
        }
    }
    Py_XDECREF(keys);
    return found;
}

#define PART_BITS 3 /* the highest bits of a tag select a part of a Table's partition */

static PyObject *collect_entries(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 5 || !is_compact(args[0]) || !PyList_CheckExact(args[4])) {
        return PyErr_Format(PyExc_TypeError, "expected _collect(entries, part, wanted, width, found)");
    }
    const CompactDict *dict = (CompactDict *)args[0];
    uint64_t part = (uint64_t)int_of(args[1]);
    for (size_t at = lower_bound(dict, part << (64 - PART_BITS)); at < dict->size; at++) {
        uint64_t next = dict->cells[at] >> (64 - PART_BITS);
        if (next != part && Py_SIZE(args[4]) >= int_of(args[2])) {
            return PyLong_FromSize_t(next);
        }
        part = next;
        prefetch_entry(dict, at + ITERATOR_AHEAD);
        Entry entry = native_compact_at(dict, at);
        if (native_append_item(args[4], native_key_of(&entry)) < 0
            || (int_of(args[3]) == 2 && native_append_item(args[4], native_value_of(&entry)) < 0)) {
            return NULL;
        }
    }
    return PyLong_FromLong(1 << PART_BITS);
}

PyMethodDef native_compact_functions[] = {
    {"collect_entries", (PyCFunction)collect_entries, METH_FASTCALL},
    {"keys_at", (PyCFunction)keys_at, METH_FASTCALL},
    {"collect_keys", collect_keys, METH_VARARGS},
    {"distribute_entries", distribute_entries, METH_VARARGS},
    {"measure_flat_entries", measure_flat_entries, METH_VARARGS},
    {"entry_bytes", (PyCFunction)entry_bytes, METH_FASTCALL},
    {NULL},
};

static PyMethodDef methods[] = {
    {"get", (PyCFunction)table_get, METH_FASTCALL},
    {"pop", (PyCFunction)pop_method, METH_FASTCALL},
    {"popitem", popitem_method, METH_NOARGS},
    {"clear", clear_method, METH_NOARGS},
    {"keys", keys_method, METH_NOARGS},
    {"values", values_method, METH_NOARGS},
    {"items", items_method, METH_NOARGS},
    {"__class_getitem__", Py_GenericAlias, METH_O | METH_CLASS},
    {"__contains__", contains_method, METH_O | METH_COEXIST},
    {"__sizeof__", sizeof_method, METH_NOARGS},
    {NULL},
};

PyTypeObject native_compact_type = {
    .ob_base = {PyObject_HEAD_INIT(NULL) 0},
    .tp_name = "pyredis_cluster.node.native._native.CompactDict",
    .tp_basicsize = sizeof(CompactDict),
    .tp_dealloc = free_dict,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_doc = "An unordered dict with bytes keys that uses one block of memory per entry.",
    .tp_hash = PyObject_HashNotImplemented,
    .tp_iter = iterate_keys,
    .tp_methods = methods,
    .tp_new = new_dict,
    .tp_as_mapping = &(PyMappingMethods){.mp_length = length, .mp_subscript = subscript, .mp_ass_subscript = assign},
    .tp_as_sequence = &(PySequenceMethods){.sq_contains = contains},
};
