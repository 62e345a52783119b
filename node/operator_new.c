// C++'s `operator new` on top of jemalloc. `build.rs` links it in place of the standard one.

#include <stdio.h>
#include <stdlib.h>

void *_rjem_malloc(size_t size);

// Callers assume that the result is never null. RocksDB is not safe to use after an exception, so this aborts, as Rust does.
void *moso_operator_new(size_t size) {
    void *memory = _rjem_malloc(size);
    if (memory == NULL) {
        fprintf(stderr, "moso: RocksDB cannot allocate %zu bytes: give the node more memory, or raise its limit\n", size);
        abort();
    }
    return memory;
}
