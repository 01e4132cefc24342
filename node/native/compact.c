/* CompactDict: a dict with bytes keys that stores each entry as one block of memory instead of Python objects.

   A block holds a header, the key and the value. Each element of `cells` combines a block's address with a tag of 16
   hash bits. The cells are sorted by tag and have no gaps. Tags are evenly distributed, so a key's position can be
   estimated to within a few cells. Insertion shifts the later cells, so large mappings are partitioned into a Table.

   Short strings, packed collections, numbers and None are copied into the block, and reading creates a new object.
   Other values are stored by reference, as are long keys and sorted set members (which the score index shares). None of
   these can refer back to the CompactDict, so it does not take part in garbage collection. */

#include "memory.h"

#define TAG_SHIFT 48
#define ADDRESS_MASK (((uint64_t)1 << TAG_SHIFT) - 1)
#define HASH_SHIFT 32 /* Table and ExpiryIndex use the low bits of the hash */
#define STEP_BYTES 16 /* allocation granularity */
#define SMALL_MAX_BYTES 512 /* larger blocks have coarser size classes */
#define INLINE_MAX_BYTES 256 /* longer strings stay objects: copying would cost more than their header saves */
#define ROOM_STEP 2
#define ROOM_MORE 8 /* reserve one spare cell per 8 entries, so that few insertions reallocate */

typedef struct {
    unsigned char kind, key_size;
    uint16_t value_size;
} Header; /* a size that does not fit its field follows in 8 bytes */

#define KEY_IS_OBJECT 0x80 /* flag in `kind`: the block stores a pointer to the key */
#define HAS_NOTE 0x40      /* flag in `kind`: LRU/LFU metadata follows the header */
#define KEY_LONG UINT8_MAX
#define VALUE_LONG UINT16_MAX

/* -- Blocks */

static void *block_of(uint64_t cell) {
    return (void *)(uintptr_t)(cell & ADDRESS_MASK);
}

static void point(CompactDict *dict, size_t at, void *block) {
    dict->cells[at] = (dict->cells[at] & ~ADDRESS_MASK) | (uintptr_t)block;
}

static size_t take_size(const char **at, size_t size, size_t is_long) {
    if (size == is_long) {
        memcpy(&size, *at, sizeof size);
        *at += sizeof size;
    }
    return size;
}

static Entry read_block(const void *block) {
    Header header;
    const char *at = block;
    memcpy(&header, at, sizeof header);
    at += sizeof header;
    uint32_t note = 0;
    if (header.kind & HAS_NOTE) {
        memcpy(&note, at, sizeof note);
        at += sizeof note;
    }
    size_t key_size = take_size(&at, header.key_size, KEY_LONG), size = take_size(&at, header.value_size, VALUE_LONG);
    Entry entry = {.kind = header.kind & ~(KEY_IS_OBJECT | HAS_NOTE), .note = note, .key = {at, (Py_ssize_t)key_size}};
    entry.text = (Text){at + key_size, (Py_ssize_t)size};
    if (header.kind & KEY_IS_OBJECT) {
        memcpy(&entry.key_object, at, sizeof entry.key_object);
        entry.key = text_of(entry.key_object);
    }
    if (entry.kind != HELD_TEXT && entry.kind != HELD_PACKED && entry.kind != HELD_NONE) {
        memcpy(&entry.number, entry.text.data, sizeof entry.number);
    }
    return entry;
}

static size_t key_bytes(const Entry *entry) {
    return entry->key_object != NULL ? sizeof entry->key_object : (size_t)entry->key.size;
}

static size_t note_bytes(const Entry *entry) {
    return entry->note != 0 ? sizeof entry->note : 0;
}

static size_t room_for(const Entry *entry) {
    size_t key = key_bytes(entry), value = (size_t)entry->text.size;
    size_t size = sizeof(Header) + note_bytes(entry) + (key < KEY_LONG ? key : key + sizeof key)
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
    size_t key = key_bytes(entry), value = (size_t)entry->text.size;
    Header header = {(unsigned char)(entry->kind | (entry->key_object != NULL ? KEY_IS_OBJECT : 0)),
                     (unsigned char)(key < KEY_LONG ? key : KEY_LONG), (uint16_t)(value < VALUE_LONG ? value : VALUE_LONG)};
    if (entry->note != 0) {
        header.kind |= HAS_NOTE;
        memcpy((char *)block + sizeof header, &entry->note, sizeof entry->note);
    }
    memcpy(block, &header, sizeof header);
    char *at = put_size(put_size((char *)block + sizeof header + note_bytes(entry), key, KEY_LONG), value, VALUE_LONG);
    memmove(at, entry->key_object != NULL ? (const char *)&entry->key_object : entry->key.data, key);
    memcpy(at + key, entry->text.data == NULL ? (const char *)&entry->number : entry->text.data, value);
}

/* Allocate a block for an entry. Returns NULL if out of memory, or if the address does not fit in a cell. */
static void *new_block(const Entry *entry) {
    void *block = PyMem_Malloc(room_for(entry));
    if ((uintptr_t)block > ADDRESS_MASK) {
        PyMem_Free(block);
        return NULL;
    }
    return block;
}

static void free_block(void *block) {
    Entry entry = read_block(block);
    PyMem_Free(block);
    Py_XDECREF(entry.key_object);
    if (entry.kind == HELD_OBJECT) {
        Py_DECREF(entry.object);
    }
}

/* -- Converting values */

void native_describe(PyObject *value, Entry *entry) {
    entry->kind = HELD_OBJECT;
    entry->object = value;
    entry->text = (Text){NULL, sizeof entry->number}; /* also the size of the other union members */
    if (PyBytes_CheckExact(value) && PyBytes_GET_SIZE(value) <= INLINE_MAX_BYTES) {
        entry->kind = HELD_TEXT;
        entry->text = text_of(value);
    } else if (value == Py_None) {
        entry->kind = HELD_NONE;
        entry->text = (Text){"", 0};
    } else if (PyFloat_CheckExact(value)) {
        entry->kind = HELD_SCORE;
        entry->score = PyFloat_AS_DOUBLE(value);
    } else if (PyLong_CheckExact(value)) {
        int overflow;
        long long number = PyLong_AsLongLongAndOverflow(value, &overflow);
        if (overflow == 0) {
            entry->kind = HELD_NUMBER;
            entry->number = number;
        }
    } else if (PyUnicode_CheckExact(value) && PyUnicode_KIND(value) == PyUnicode_1BYTE_KIND) {
        entry->kind = HELD_PACKED;
        entry->text = (Text){(const char *)PyUnicode_1BYTE_DATA(value), PyUnicode_GET_LENGTH(value)};
    }
}

PyObject *native_value_of(const Entry *entry) {
    switch (entry->kind) {
    case HELD_TEXT:
        return PyBytes_FromStringAndSize(entry->text.data, entry->text.size);
    case HELD_PACKED:
        return PyUnicode_DecodeLatin1(entry->text.data, entry->text.size, NULL);
    case HELD_SCORE:
        return PyFloat_FromDouble(entry->score);
    case HELD_NUMBER:
        return PyLong_FromLongLong(entry->number);
    case HELD_NONE:
        return Py_NewRef(Py_None);
    default:
        return Py_NewRef(entry->object);
    }
}

PyObject *native_key_of(const Entry *entry) {
    return entry->key_object != NULL ? Py_NewRef(entry->key_object) : PyBytes_FromStringAndSize(entry->key.data, entry->key.size);
}

/* -- Lookup */

Py_hash_t native_hash(Text text) {
    static PyHash_FuncDef *function;
    if (function == NULL) {
        function = PyHash_GetFuncDef();
    }
    Py_hash_t hash = text.size == 0 ? 0 : function->hash(text.data, text.size);
    return hash == -1 ? -2 : hash; /* as in bytes.__hash__ */
}

static uint64_t tag_of(Py_hash_t hash) {
    return ((uint64_t)hash >> HASH_SHIFT & 0xFFFF) << TAG_SHIFT;
}

/* Return the index of the first cell whose tag is at least `tag`. */
static size_t first_of(const CompactDict *dict, uint64_t tag) {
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
static size_t find(const CompactDict *dict, Text key, uint64_t tag, Entry *entry, bool *is_there) {
    size_t at = first_of(dict, tag);
    for (*is_there = false; at < dict->size && (dict->cells[at] ^ tag) <= ADDRESS_MASK; at++) {
        *entry = read_block(block_of(dict->cells[at]));
        *is_there = entry->key.size == key.size && memcmp(entry->key.data, key.data, (size_t)key.size) == 0;
        if (*is_there) {
            break;
        }
    }
    return at;
}

bool native_compact_find(const CompactDict *dict, Text key, Py_hash_t hash, Entry *entry) {
    bool is_there;
    find(dict, key, tag_of(hash), entry, &is_there);
    return is_there;
}

Entry native_compact_at(const CompactDict *dict, size_t at) {
    return read_block(block_of(dict->cells[at]));
}

const void *native_compact_cell(const CompactDict *dict, Py_hash_t hash) {
    return dict->cells + (dict->size * (tag_of(hash) >> TAG_SHIFT) >> 16);
}

const void *native_compact_block(const CompactDict *dict, Py_hash_t hash) {
    uint64_t tag = tag_of(hash);
    size_t at = first_of(dict, tag);
    return at < dict->size && (dict->cells[at] ^ tag) <= ADDRESS_MASK ? block_of(dict->cells[at]) : NULL;
}

/* -- Modification */

/* Return the capacity to allocate for `size` entries. */
static size_t room_of(size_t size) {
    return (size + size / ROOM_MORE + ROOM_STEP - 1) / ROOM_STEP * ROOM_STEP;
}

/* Ensure capacity for `size` entries. Returns false if out of memory. */
static bool reserve(CompactDict *dict, size_t size) {
    if (size <= dict->room) {
        return true;
    }
    size_t room = room_of(size);
    uint64_t *moved = room > UINT32_MAX ? NULL : PyMem_Realloc(dict->cells, room * sizeof *moved);
    if (moved == NULL) {
        return false;
    }
    dict->cells = moved;
    dict->room = (uint32_t)room;
    return true;
}

/* Release unused capacity. */
static void fit(CompactDict *dict) {
    size_t room = room_of(dict->size);
    uint64_t *moved = dict->size == 0 ? NULL : PyMem_Realloc(dict->cells, room * sizeof *moved);
    if (dict->size == 0) {
        PyMem_Free(dict->cells);
    }
    if (dict->size == 0 || moved != NULL) {
        dict->cells = moved;
        dict->room = dict->size == 0 ? 0 : (uint32_t)room;
    }
}

static int insert(CompactDict *dict, size_t at, uint64_t tag, const Entry *entry) {
    void *block = new_block(entry);
    if (block == NULL || !reserve(dict, (size_t)dict->size + 1)) {
        PyMem_Free(block);
        PyErr_NoMemory();
        return PUT_FAILED;
    }
    Py_XINCREF(entry->key_object);
    if (entry->kind == HELD_OBJECT) {
        Py_INCREF(entry->object);
    }
    write_block(block, entry);
    memmove(dict->cells + at + 1, dict->cells + at, (dict->size - at) * sizeof *dict->cells);
    dict->cells[at] = tag | (uintptr_t)block;
    dict->size++;
    return PUT_ADDED;
}

/* Replace the value of the entry `before` at index `at`, keeping its key and LRU/LFU metadata. */
static int replace(CompactDict *dict, size_t at, const Entry *value, const Entry *before) {
    void *block = block_of(dict->cells[at]), *moved = NULL;
    Entry entry = *value;
    entry.key = before->key;
    entry.note = before->note;
    entry.key_object = before->key_object;
    if (room_for(&entry) != room_for(before)) {
        moved = new_block(&entry);
        if (moved == NULL) {
            PyErr_NoMemory();
            return PUT_FAILED;
        }
    }
    PyObject *old = before->kind == HELD_OBJECT ? before->object : NULL;
    if (entry.kind == HELD_OBJECT) {
        Py_INCREF(entry.object);
    }
    write_block(moved != NULL ? moved : block, &entry);
    if (moved != NULL) {
        point(dict, at, moved);
        PyMem_Free(block);
    }
    Py_XDECREF(old);
    return PUT_REPLACED;
}

int native_compact_store(CompactDict *dict, Py_hash_t hash, const Entry *entry, bool spares, PyObject **before) {
    Entry old;
    bool is_there;
    uint64_t tag = tag_of(hash);
    size_t at = find(dict, entry->key, tag, &old, &is_there);
    if (!is_there) {
        return insert(dict, at, tag, entry);
    }
    if (spares && !native_is_string(&old)) {
        return PUT_SPARED;
    }
    if (before != NULL && (*before = native_value_of(&old)) == NULL) {
        return PUT_FAILED;
    }
    return replace(dict, at, entry, &old);
}

bool native_compact_note(const CompactDict *dict, PyObject *key, size_t *at, uint32_t *note) {
    Entry entry;
    bool is_there;
    *at = find(dict, text_of(key), tag_of(PyObject_Hash(key)), &entry, &is_there);
    *note = is_there ? entry.note : 0;
    return is_there;
}

void native_compact_set_note(CompactDict *dict, size_t at, uint32_t note) {
    Header *block = block_of(dict->cells[at]);
    if (block->kind & HAS_NOTE) {
        memcpy(block + 1, &note, sizeof note);
        return;
    }
    Entry entry = read_block(block);
    entry.note = note;
    void *moved = new_block(&entry);
    if (moved != NULL) {
        write_block(moved, &entry);
        point(dict, at, moved);
        PyMem_Free(block);
    }
}

Entry native_entry_of(PyObject *key, PyObject *value) {
    Entry entry = {.key = text_of(key)};
    native_describe(value, &entry);
    entry.key_object = entry.kind == HELD_SCORE || entry.key.size > INLINE_MAX_BYTES ? key : NULL;
    return entry;
}

static void take_out(CompactDict *dict, size_t at) {
    void *block = block_of(dict->cells[at]);
    dict->size--;
    memmove(dict->cells + at, dict->cells + at + 1, (dict->size - at) * sizeof *dict->cells);
    if (dict->size < dict->room / 2) {
        fit(dict);
    }
    free_block(block);
}

bool native_compact_remove(CompactDict *dict, PyObject *key) {
    Entry entry;
    bool is_there;
    size_t at = find(dict, text_of(key), tag_of(PyObject_Hash(key)), &entry, &is_there);
    if (is_there) {
        take_out(dict, at);
    }
    return is_there;
}

static void clear(CompactDict *dict) {
    uint64_t *cells = dict->cells;
    size_t size = dict->size;
    dict->cells = NULL;
    dict->size = dict->room = 0;
    for (size_t at = 0; at < size; at++) {
        free_block(block_of(cells[at]));
    }
    PyMem_Free(cells);
}

CompactDict *native_compact_new(size_t room) {
    CompactDict *made = PyObject_New(CompactDict, &native_compact_type);
    if (made != NULL) {
        made->cells = NULL;
        made->size = made->room = 0;
        if (!reserve(made, room)) {
            Py_DECREF(made);
            PyErr_NoMemory();
            return NULL;
        }
    }
    return made;
}

#define FETCHED_AHEAD 8

void native_compact_split(CompactDict *dict, Py_hash_t bit, CompactDict *const half[2]) {
    for (size_t at = 0; at < dict->size; at++) {
        if (at + FETCHED_AHEAD < dict->size) {
            __builtin_prefetch(block_of(dict->cells[at + FETCHED_AHEAD]));
        }
        Entry entry = native_compact_at(dict, at);
        Py_hash_t hash = entry.key_object != NULL ? PyObject_Hash(entry.key_object) : native_hash(entry.key);
        CompactDict *to = half[(hash & bit) != 0];
        to->cells[to->size++] = dict->cells[at];
    }
    dict->size = 0;
    fit(dict);
    fit(half[0]);
    fit(half[1]);
}

void native_compact_join(CompactDict *one, CompactDict *other, CompactDict *joined) {
    size_t first = 0, second = 0;
    while (first < one->size || second < other->size) {
        bool is_first = second == other->size || (first < one->size && one->cells[first] < other->cells[second]);
        joined->cells[joined->size++] = is_first ? one->cells[first++] : other->cells[second++];
    }
    one->size = other->size = 0;
    fit(one);
    fit(other);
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
        point(dict, at, native_defrag_block(block_of(dict->cells[at])));
        Entry entry = native_compact_at(dict, at);
        if (entry.kind == HELD_OBJECT && PyBytes_CheckExact(entry.object)) {
            reallocate_string(dict, at, &entry);
        } else if (entry.kind == HELD_OBJECT) {
            native_defrag_later(pending, entry.object);
        }
    }
    return first + count < dict->size ? first + count : 0;
}

/* -- Python interface */

static bool is_key(PyObject *key) {
    if (!PyBytes_CheckExact(key)) {
        PyErr_Format(PyExc_TypeError, "a key is bytes, not %s", Py_TYPE(key)->tp_name);
        return false;
    }
    return true;
}

/* Return the value, or NULL without an exception if the key is absent. */
static PyObject *get(CompactDict *self, PyObject *key) {
    Entry entry;
    if (!is_key(key)) {
        return NULL;
    }
    return native_compact_find(self, text_of(key), PyObject_Hash(key), &entry) ? native_value_of(&entry) : NULL;
}

static PyObject *subscript(PyObject *self, PyObject *key) {
    PyObject *value = get((CompactDict *)self, key);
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
        Entry entry = native_entry_of(key, value);
        return native_compact_store((CompactDict *)self, PyObject_Hash(key), &entry, false, NULL) == PUT_FAILED ? -1 : 0;
    }
    if (!native_compact_remove((CompactDict *)self, key)) {
        PyErr_SetObject(PyExc_KeyError, key);
        return -1;
    }
    return 0;
}

static int contains(PyObject *self, PyObject *key) {
    Entry entry;
    return PyBytes_CheckExact(key) && native_compact_find((CompactDict *)self, text_of(key), PyObject_Hash(key), &entry);
}

static Py_ssize_t length(PyObject *self) {
    return ((CompactDict *)self)->size;
}

static PyObject *get_method(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    if (count < 1 || count > 2) {
        return PyErr_Format(PyExc_TypeError, "get(key, default)");
    }
    PyObject *value = get((CompactDict *)self, args[0]);
    return value != NULL || PyErr_Occurred() ? value : Py_NewRef(count == 2 ? args[1] : Py_None);
}

static PyObject *pop_method(PyObject *self, PyObject *const *args, Py_ssize_t count) {
    PyObject *value = get_method(self, args, count);
    if (value != NULL) {
        native_compact_remove((CompactDict *)self, args[0]);
    }
    return value;
}

static PyObject *pair_of(const Entry *entry) {
    PyObject *key = native_key_of(entry), *value = native_value_of(entry);
    PyObject *pair = key == NULL || value == NULL ? NULL : PyTuple_Pack(2, key, value);
    Py_XDECREF(key);
    Py_XDECREF(value);
    return pair;
}

static PyObject *popitem_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    CompactDict *dict = (CompactDict *)self;
    if (dict->size == 0) {
        PyErr_SetString(PyExc_KeyError, "popitem(): there is none");
        return NULL;
    }
    Entry entry = native_compact_at(dict, dict->size - 1);
    PyObject *pair = pair_of(&entry);
    if (pair != NULL) {
        take_out(dict, dict->size - 1);
    }
    return pair;
}

static PyObject *clear_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    clear((CompactDict *)self);
    Py_RETURN_NONE;
}

static PyObject *sizeof_method(PyObject *self, PyObject *Py_UNUSED(ignored)) {
    return PyLong_FromSize_t(sizeof(CompactDict) + ((CompactDict *)self)->room * sizeof(uint64_t));
}

typedef struct {
    PyObject_HEAD
    CompactDict *dict;
    size_t at;
    PyObject *(*made)(const Entry *entry);
} Iterator;

static void free_iterator(Iterator *self) {
    Py_DECREF(self->dict);
    PyObject_Free(self);
}

static PyObject *next_made(Iterator *self) {
    if (self->at >= self->dict->size) {
        return NULL;
    }
    Entry entry = native_compact_at(self->dict, self->at++);
    return self->made(&entry);
}

PyTypeObject native_compact_iterator_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "pyredis_cluster.node.native._native.CompactDictIterator",
    .tp_basicsize = sizeof(Iterator),
    .tp_dealloc = (destructor)free_iterator,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_iter = PyObject_SelfIter,
    .tp_iternext = (iternextfunc)next_made,
};

static PyObject *iterate(PyObject *self, PyObject *(*made)(const Entry *entry)) {
    Iterator *iterator = PyObject_New(Iterator, &native_compact_iterator_type);
    if (iterator != NULL) {
        iterator->dict = (CompactDict *)Py_NewRef(self);
        iterator->at = 0;
        iterator->made = made;
    }
    return (PyObject *)iterator;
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

static int add_pairs(PyObject *self, PyObject *pairs) {
    PyObject *each = PyObject_GetIter(pairs), *pair;
    while (each != NULL && (pair = PyIter_Next(each)) != NULL) {
        bool is_pair = PyTuple_CheckExact(pair) && PyTuple_GET_SIZE(pair) == 2;
        if (!is_pair) {
            PyErr_SetString(PyExc_TypeError, "CompactDict(pairs of keys and values)");
        } else {
            assign(self, PyTuple_GET_ITEM(pair, 0), PyTuple_GET_ITEM(pair, 1));
        }
        Py_DECREF(pair);
        if (PyErr_Occurred()) {
            break;
        }
    }
    Py_XDECREF(each);
    return PyErr_Occurred() ? -1 : 0;
}

static PyObject *make(PyTypeObject *type, PyObject *args, PyObject *named) {
    PyObject *pairs = NULL;
    if (named != NULL || !PyArg_ParseTuple(args, "|O", &pairs)) {
        return PyErr_Format(PyExc_TypeError, "CompactDict(pairs of keys and values)");
    }
    PyObject *made = (PyObject *)native_compact_new(0);
    if (made != NULL && pairs != NULL && add_pairs(made, pairs) < 0) {
        Py_CLEAR(made);
    }
    return made;
}

static void free_dict(PyObject *self) {
    clear((CompactDict *)self);
    PyObject_Free(self);
}

static PyObject *entry_bytes(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    if (count != 2 || !PyBytes_CheckExact(args[0])) {
        return PyErr_Format(PyExc_TypeError, "entry_bytes(key, value)");
    }
    Entry entry = native_entry_of(args[0], args[1]);
    size_t size = room_for(&entry) + sizeof(uint64_t) + sizeof(uint64_t) / ROOM_MORE;
    PyObject *own = entry.kind == HELD_OBJECT ? PyObject_CallMethod(args[1], "__sizeof__", NULL) : NULL;
    size += entry.key_object == NULL ? 0 : ((size_t)entry.key.size + sizeof(PyBytesObject) + STEP_BYTES - 1) / STEP_BYTES * STEP_BYTES;
    size += own == NULL ? 0 : (PyLong_AsSize_t(own) + STEP_BYTES - 1) / STEP_BYTES * STEP_BYTES;
    Py_XDECREF(own);
    return PyErr_Occurred() ? NULL : PyLong_FromSize_t(size);
}

PyMethodDef native_compact_functions[] = {
    {"entry_bytes", (PyCFunction)(void (*)(void))entry_bytes, METH_FASTCALL,
     "entry_bytes(key, value) -> what they take in a CompactDict; of a value that is a container, its content is left out."},
    {NULL},
};

static PyMethodDef methods[] = {
    {"get", (PyCFunction)(void (*)(void))get_method, METH_FASTCALL, "get(key, default=None) -> the value."},
    {"pop", (PyCFunction)(void (*)(void))pop_method, METH_FASTCALL, "pop(key, default=None) -> the value, taken out."},
    {"popitem", popitem_method, METH_NOARGS, "popitem() -> a key and its value, taken out."},
    {"clear", clear_method, METH_NOARGS, "clear() takes all out."},
    {"keys", keys_method, METH_NOARGS, "keys() -> an iterator."},
    {"values", values_method, METH_NOARGS, "values() -> an iterator."},
    {"items", items_method, METH_NOARGS, "items() -> an iterator."},
    {"__class_getitem__", Py_GenericAlias, METH_O | METH_CLASS, "CompactDict[bytes, V], for type hints."},
    {"__sizeof__", sizeof_method, METH_NOARGS, "How many bytes it takes without its entries."},
    {NULL},
};

PyTypeObject native_compact_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "pyredis_cluster.node.native._native.CompactDict",
    .tp_basicsize = sizeof(CompactDict),
    .tp_dealloc = free_dict,
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_doc = "A dict of bytes in which an entry is one block of memory; in no particular order.",
    .tp_hash = PyObject_HashNotImplemented,
    .tp_iter = iterate_keys,
    .tp_methods = methods,
    .tp_new = make,
    .tp_as_mapping = &(PyMappingMethods){.mp_length = length, .mp_subscript = subscript, .mp_ass_subscript = assign},
    .tp_as_sequence = &(PySequenceMethods){.sq_contains = contains},
};
