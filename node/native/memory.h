/* The allocator of a node's process: pages.c has runs of pages, memory.c cuts them into blocks, defrag.c moves blocks.

   Law: who calls any of it holds the GIL. What is known of a page stands outside of it, so a free page can go back to the
   system as a whole. The terms are tcmalloc's (span) and jemalloc's (slab, dirty, purge). */

#ifndef PYREDIS_MEMORY_H
#define PYREDIS_MEMORY_H

#include "native.h"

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

/* A free span is dirty while it is resident. A clean one reads as zeros. */
typedef enum { SPAN_DIRTY, SPAN_CLEAN, SPAN_USED } SpanState;

/* A run of pages. In use it is one large block, or a slab of blocks of one size. */
typedef struct Span {
    void *free_block;     /* a slab's first; each has the address of the next */
    uint32_t block_bytes;
    uint16_t used, blocks;
    struct Span **bin;    /* the list that a slab is in while it has room; NULL for a large block */
    struct Span *next, *previous;
    uint32_t first, count; /* pages */
    SpanState state;
} Span;

extern struct pages {
    char *base;
    size_t reserved_bytes, active_bytes, dirty_bytes;
    unsigned shift; /* of a page's size */
    Span **spans;   /* for each page of a slab; for the first and the last page of any other span */
} native_pages;

/* The span of a block; NULL for memory of another allocator. */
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

/* Size classes: each number below 32 has its own, and each doubling from there on has 16. */
static inline unsigned class_shift(size_t number) {
    return number < 32 ? 0 : 59 - (unsigned)__builtin_clzll(number);
}

static inline size_t class_of(size_t number) {
    unsigned shift = class_shift(number);
    return 16 * shift + (number >> shift);
}

/* -- pages.c */

/* Whether the system gave the addresses for all that follows. Once. */
bool native_reserve_pages(void);

/* A span of so many pages, filled with zeros if that is asked for; NULL without memory. */
Span *native_take_span(size_t count, bool zeroed);
void native_free_span(Span *span);

/* Whether the span has so many pages now, where it is. */
bool native_resize_span(Span *span, size_t count);

/* So many bytes of dirty pages go back to the system, or all that there are. */
void native_purge(size_t size);

/* The process is about to grow by so much: dirty pages, which were of no use for it, go instead. */
void native_purge_for(size_t size);

/* -- Defragmentation */

/* Whether a block is in a sparse slab. Counts a defragmentation hit or miss. */
bool native_should_move(const void *block);

/* Move a block from PyMem_Malloc out of a sparse slab, and return its address. The caller holds the only pointer to it. */
void *native_defrag_block(void *block);

/* Push `object` onto the walk's stack if it can contain a CompactDict. */
void native_defrag_later(PyObject *pending, PyObject *object);

/* Move up to `count` entries starting at `first`. Returns the position to resume at, or 0 at the end. */
size_t native_compact_defragment(CompactDict *dict, size_t first, size_t count, PyObject *pending);

#endif
