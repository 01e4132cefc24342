/* The node's allocator. pages.c manages runs of pages, slab.c divides them into blocks, and defrag.c compacts them.

   Every call requires the GIL. Metadata is stored outside the pages, so free pages can be returned to the operating
   system. The terms come from tcmalloc (span) and jemalloc (slab, dirty, purge). */

#ifndef PYREDIS_MEMORY_H
#define PYREDIS_MEMORY_H

#include "../native.h"

/* Under AddressSanitizer, everything in the arena is poisoned except the bytes that a caller has asked for. */
#ifdef __SANITIZE_ADDRESS__
#include <sanitizer/asan_interface.h>
#define POISON(start, size) __asan_poison_memory_region(start, size)
#define UNPOISON(start, size) __asan_unpoison_memory_region(start, size)
#define FIRST_POISONED(start, size) __asan_region_is_poisoned(start, size)
#else
#define POISON(start, size) ((void)0)
#define UNPOISON(start, size) ((void)0)
#define FIRST_POISONED(start, size) NULL
#endif

/* A free span is dirty if it is still resident, and clean if it has been purged and reads as zeros. */
typedef enum { SPAN_DIRTY, SPAN_CLEAN, SPAN_USED } SpanState;

/* A run of pages. A span in use is either one large block or a slab of equal-sized blocks. */
typedef struct Span {
    void *free_block; /* head of the slab's free list */
    uint32_t block_bytes;
    uint16_t used, blocks;
    struct Span **bin; /* the list that holds this slab while it has free blocks; NULL for a large block */
    struct Span *next, *previous;
    uint32_t first, count; /* in pages */
    SpanState state;
} Span;

extern struct pages {
    char *base;
    size_t reserved_bytes, active_bytes, dirty_bytes;
    unsigned shift; /* log2 of the page size */
    Span **spans;   /* by page: set for every page of a slab, and for the first and last page of other spans */
} native_pages;

/* Return the span of a block, or NULL if another allocator owns it. */
static inline Span *span_of(const void *block) {
    size_t offset = (uintptr_t)block - (uintptr_t)native_pages.base;
    return offset < native_pages.reserved_bytes ? native_pages.spans[offset >> native_pages.shift] : NULL;
}

static inline size_t bytes_of(size_t pages) {
    return pages << native_pages.shift;
}

static inline size_t pages_for(size_t size) {
    return (size + bytes_of(1) - 1) >> native_pages.shift;
}

static inline char *start_of(const Span *span) {
    return native_pages.base + bytes_of(span->first);
}

static inline void link_span(Span **list, Span *span) {
    span->previous = NULL;
    span->next = *list;
    if (*list != NULL) {
        (*list)->previous = span;
    }
    *list = span;
}

static inline void unlink_span(Span **list, Span *span) {
    *(span->previous != NULL ? &span->previous->next : list) = span->next;
    if (span->next != NULL) {
        span->next->previous = span->previous;
    }
}

/* Size classes: one for each number below 32, then 16 per doubling. */
static inline unsigned class_shift(size_t number) {
    return number < 32 ? 0 : 59 - (unsigned)__builtin_clzll(number);
}

static inline size_t class_of(size_t number) {
    unsigned shift = class_shift(number);
    return 16 * shift + (number >> shift);
}

/* -- Pages (pages.c) */

/* Reserve the address range of the arena. Call once. */
bool native_reserve_pages(void);

/* Allocate a span of `count` pages. Returns NULL if out of memory. */
Span *native_take_span(size_t count, bool zeroed);
void native_free_span(Span *span);

/* Resize a span in place. Returns false if the following pages are not free. */
bool native_resize_span(Span *span, size_t count);

/* Return up to `size` bytes of dirty pages to the operating system. */
void native_purge(size_t size);

/* Offset a growth of `size` bytes by purging dirty pages. */
void native_purge_for(size_t size);

/* -- Defragmentation */

/* Whether a block is in a sparse slab. Counts a defragmentation hit or miss. */
bool native_should_move(const void *block);

/* Move a block from PyMem_Malloc out of a sparse slab and return its address. No other pointer to it may exist. */
void *native_defrag_block(void *block);

/* Push `object` onto the walk's stack if it can contain a CompactDict. */
void native_defrag_later(PyObject *pending, PyObject *object);

/* Move up to `count` entries starting at `first`. Returns the position to resume at, or 0 at the end. */
size_t native_compact_defragment(CompactDict *dict, size_t first, size_t count, PyObject *pending);

#endif
