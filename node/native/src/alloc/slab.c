/* A slab allocator that replaces PyObject_Malloc and PyMem_Malloc in a node (node/host/allocated.py).

   CPython's allocator cannot report its usage in constant time, releases memory only in whole megabytes, and cannot
   tell which blocks are worth moving. Here, blocks of up to SLAB_BLOCK_MAX_BYTES share slabs by size class, and a
   larger block is a span. Huge blocks, and those allocated before `install_allocator`, stay with the previous
   allocator. Its calls to malloc are counted too. */

#include "alloc.h"
#include <malloc.h>

#define STEP_BYTES 16
#define SLAB_BLOCK_MAX_BYTES (64 << 10)
#define CLASSES 144 /* size classes up to SLAB_BLOCK_MAX_BYTES */
#define SLAB_MIN_BYTES (16 << 10)
#define SLAB_WASTE_SHARE 64 /* at most 1/64 of a slab is wasted after its last block */
#define SPARSE_SHARE 16     /* defragmentation empties slabs that are at least 1/16 free */
#define HUGE_BYTES (32 << 20) /* malloc uses mmap for these, so it can resize them without copying */
#define CHUNK_HEADER_BYTES 8  /* malloc's overhead per block */

/* Python objects and raw buffers use separate slabs, so that an immovable object never pins a slab of movable
   blocks. */
typedef struct {
    Span *bins[CLASSES]; /* slabs with free blocks, by size class; allocation uses the first */
    PyMemAllocatorEx previous;
} Domain;

static Domain objects, buffers;
static PyMemAllocatorEx raw;
static size_t allocated_bytes, hits, misses, moved_bytes;
static long long raw_bytes;

/* -- Slabs */

static size_t class_bytes(size_t size) {
    size_t steps = (size - 1) / STEP_BYTES;
    return ((steps >> class_shift(steps)) + 1) * STEP_BYTES << class_shift(steps);
}

static __attribute__((noinline)) bool add_slab(Span **bin, size_t size) {
    size_t block_bytes = class_bytes(size), count = pages_for(SLAB_MIN_BYTES);
    while (bytes_of(count) % block_bytes > bytes_of(count) / SLAB_WASTE_SHARE) {
        count++;
    }
    Span *slab = native_take_span(count, false);
    if (slab == NULL) {
        return false;
    }
    for (size_t page = 0; page < count; page++) {
        native_pages.spans[slab->first + page] = slab;
    }
    slab->bin = bin;
    slab->block_bytes = (uint32_t)block_bytes;
    slab->blocks = (uint16_t)(bytes_of(count) / block_bytes);
    slab->used = 0;
    slab->free_block = NULL;
    link_span(bin, slab);
    return true;
}

/* Mark the first `size` bytes of a block as accessible and the rest as poisoned. */
static inline void *expose(const Span *span, void *block, size_t size) {
    POISON(block, span->block_bytes);
    UNPOISON(block, size < sizeof(void *) ? sizeof(void *) : size); /* free_block writes a pointer */
    return block;
}

static inline size_t exposed_bytes(const Span *span, void *block) {
    const char *end = FIRST_POISONED(block, span->block_bytes);
    return end != NULL ? (size_t)(end - (char *)block) : span->block_bytes;
}

/* Allocate from the bin's first slab. If its free list is empty, the used blocks are contiguous from the start. */
static inline void *take_block(Span **bin, size_t size) {
    Span *slab = *bin;
    void *block = slab->free_block;
    if (block != NULL) {
        UNPOISON(block, sizeof(void *));
        slab->free_block = *(void **)block;
    } else {
        block = start_of(slab) + (size_t)slab->used * slab->block_bytes;
    }
    if (++slab->used == slab->blocks) {
        unlink_span(bin, slab);
    }
    allocated_bytes += slab->block_bytes;
    return expose(slab, block, size);
}

static inline void free_block(Span *span, void *block) {
    allocated_bytes -= span->block_bytes;
    if (span->bin == NULL) {
        native_free_span(span);
        return;
    }
    *(void **)block = span->free_block; /* a double free is reported here */
    POISON(block, span->block_bytes);
    span->free_block = block;
    if (span->used-- == span->blocks) {
        link_span(span->bin, span);
    }
    /* Keep the last small slab of a class, or every command would allocate and free it. */
    if (span->used == 0 && (span->next != NULL || span->previous != NULL || span->count > pages_for(SLAB_MIN_BYTES))) {
        unlink_span(span->bin, span);
        native_free_span(span);
    }
}

bool native_should_move(const void *block) {
    const Span *slab = span_of(block);
    bool is_sparse = slab != NULL && slab->bin != NULL && slab != *slab->bin
        && (slab->blocks - slab->used) * SPARSE_SHARE >= slab->blocks;
    hits += is_sparse;
    misses += !is_sparse;
    moved_bytes += is_sparse ? slab->block_bytes : 0;
    return is_sparse;
}

void *native_defrag_block(void *block) {
    if (!native_should_move(block)) {
        return block;
    }
    Span *slab = span_of(block);
    size_t size = exposed_bytes(slab, block);
    void *moved = memcpy(take_block(slab->bin, size), block, size);
    free_block(slab, block);
    return moved;
}

/* -- PyMemAllocatorEx callbacks */

static __attribute__((noinline)) void *take_large(Domain *domain, size_t size, bool zeroed) {
    if (size >= HUGE_BYTES) {
        native_purge_for(size);
        return zeroed ? domain->previous.calloc(domain->previous.ctx, 1, size)
                      : domain->previous.malloc(domain->previous.ctx, size);
    }
    Span *span = native_take_span(pages_for(size), zeroed);
    if (span == NULL) {
        return NULL;
    }
    span->bin = NULL;
    allocated_bytes += span->block_bytes = (uint32_t)bytes_of(span->count);
    return expose(span, start_of(span), size);
}

static void *slab_malloc(void *domain, size_t size) {
    if (size > SLAB_BLOCK_MAX_BYTES) {
        return take_large(domain, size, false);
    }
    size += size == 0;
    Span **bin = &((Domain *)domain)->bins[class_of((size - 1) / STEP_BYTES)];
    return *bin != NULL || add_slab(bin, size) ? take_block(bin, size) : NULL;
}

/* CPython has already checked the product for overflow. */
static void *slab_calloc(void *domain, size_t count, size_t size) {
    if (count * size > SLAB_BLOCK_MAX_BYTES) {
        return take_large(domain, count * size, true);
    }
    void *block = slab_malloc(domain, count * size);
    return block == NULL ? NULL : memset(block, 0, count * size);
}

static void slab_free(void *context, void *block) {
    Domain *domain = context;
    Span *span = span_of(block);
    if (span != NULL) {
        free_block(span, block);
    } else {
        domain->previous.free(domain->previous.ctx, block);
    }
}

/* Try to resize a block in place without wasting much space. */
static bool resize(Span *span, size_t size) {
    if (span->bin != NULL) {
        return size <= span->block_bytes && span->block_bytes - size < STEP_BYTES + size / 8;
    }
    if (size <= SLAB_BLOCK_MAX_BYTES || size >= HUGE_BYTES || !native_resize_span(span, pages_for(size))) {
        return false;
    }
    allocated_bytes -= span->block_bytes;
    allocated_bytes += span->block_bytes = (uint32_t)bytes_of(span->count);
    return true;
}

static void *slab_realloc(void *context, void *block, size_t size) {
    Domain *domain = context;
    Span *span = span_of(block);
    if (span == NULL) {
        return block == NULL ? slab_malloc(domain, size) : domain->previous.realloc(domain->previous.ctx, block, size);
    }
    if (resize(span, size)) {
        return expose(span, block, size);
    }
    void *moved = slab_malloc(domain, size);
    if (moved != NULL) {
        size_t old_size = exposed_bytes(span, block);
        memcpy(moved, block, size < old_size ? size : old_size);
        free_block(span, block);
    }
    return moved;
}

/* -- The raw domain can be used without the GIL, so it stays with malloc and is only counted */

static long long chunk_bytes(void *block) {
    return block == NULL ? 0 : (long long)malloc_usable_size(block) + CHUNK_HEADER_BYTES;
}

/* Account for `block` replacing an allocation of `before_bytes`. */
static void *account(void *block, long long before_bytes) {
    __atomic_fetch_add(&raw_bytes, chunk_bytes(block) - before_bytes, __ATOMIC_RELAXED);
    return block;
}

static void *raw_malloc(void *context, size_t size) {
    return account(raw.malloc(context, size), 0);
}

static void *raw_calloc(void *context, size_t count, size_t size) {
    return account(raw.calloc(context, count, size), 0);
}

static void *raw_realloc(void *context, void *block, size_t size) {
    long long before_bytes = chunk_bytes(block);
    void *moved = raw.realloc(context, block, size);
    return moved == NULL ? NULL : account(moved, before_bytes);
}

static void raw_free(void *context, void *block) {
    account(NULL, chunk_bytes(block));
    raw.free(context, block);
}

/* -- Python interface */

static void install(PyMemAllocatorDomain name, Domain *domain) {
    PyMem_GetAllocator(name, &domain->previous);
    PyMem_SetAllocator(name, &(PyMemAllocatorEx){domain, slab_malloc, slab_calloc, slab_realloc, slab_free});
}

static PyObject *install_allocator(PyObject *module, PyObject *ignored) {
    if (native_pages.base == NULL && native_reserve_pages()) {
        PyMem_GetAllocator(PYMEM_DOMAIN_RAW, &raw);
        PyMem_SetAllocator(PYMEM_DOMAIN_RAW,
                           &(PyMemAllocatorEx){raw.ctx, raw_malloc, raw_calloc, raw_realloc, raw_free});
        install(PYMEM_DOMAIN_OBJ, &objects);
        install(PYMEM_DOMAIN_MEM, &buffers);
    }
    return PyBool_FromLong(native_pages.base != NULL);
}

static PyObject *allocated(PyObject *module, PyObject *ignored) {
    return PyLong_FromLongLong((long long)allocated_bytes + __atomic_load_n(&raw_bytes, __ATOMIC_RELAXED));
}

static PyObject *add_allocated(PyObject *module, PyObject *size_bytes) {
    long long size = PyLong_AsLongLong(size_bytes);
    if (PyErr_Occurred()) {
        return NULL;
    }
    __atomic_add_fetch(&raw_bytes, size, __ATOMIC_RELAXED);
    Py_RETURN_NONE;
}

static PyObject *allocator_stats(PyObject *module, PyObject *ignored) {
    return Py_BuildValue("nnnnn", (Py_ssize_t)(native_pages.active_bytes - allocated_bytes),
                         (Py_ssize_t)native_pages.dirty_bytes, (Py_ssize_t)hits, (Py_ssize_t)misses,
                         (Py_ssize_t)moved_bytes);
}

static PyObject *block_bytes(PyObject *module, PyObject *size_bytes) {
    size_t size = PyLong_AsSize_t(size_bytes);
    if (PyErr_Occurred()) {
        return NULL;
    }
    return PyLong_FromSize_t(size > SLAB_BLOCK_MAX_BYTES ? bytes_of(pages_for(size)) : class_bytes(size + (size == 0)));
}

static PyObject *purge(PyObject *module, PyObject *size_bytes) {
    size_t size = PyLong_AsSize_t(size_bytes);
    if (PyErr_Occurred()) {
        return NULL;
    }
    native_purge(size);
    Py_RETURN_NONE;
}

PyMethodDef native_slab_functions[] = {
    {"install_allocator", install_allocator, METH_NOARGS},
    {"allocated", allocated, METH_NOARGS},
    {"add_allocated", add_allocated, METH_O},
    {"allocator_stats", allocator_stats, METH_NOARGS},
    {"block_bytes", block_bytes, METH_O},
    {"purge", purge, METH_O},
    {NULL},
};
