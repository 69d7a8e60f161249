//! Tests for chunks and the memory pool.

use std::rc::Rc;

use super::*;

fn pool(free_bytes_max: usize) -> Rc<Pool> {
    Pool::new(Paging::OnTouch, free_bytes_max)
}

#[test]
fn append_works_while_slices_are_held() {
    let chunk = Chunk::new(&pool(0), 10_000);
    assert_eq!(chunk.capacity(), 16384, "rounded up to the next size class");
    assert!((chunk.as_bytes().as_ptr() as usize).is_multiple_of(BLOCK_BYTES));
    let mut slices = Vec::new();
    for round in 0..100u8 {
        let start = chunk.push(&[round; 100]).unwrap();
        slices.push((round, chunk.slice(start..start + 100)));
        chunk.push_with(10, |bytes| bytes.fill(255)).unwrap();
    }
    for (round, slice) in &slices {
        assert!(slice.iter().all(|byte| byte == round), "{round}");
        assert_eq!(slice.slice(10..20)[..], [*round; 10]);
    }
    assert_eq!(chunk.push(&[0; 6000]), Err(ChunkFull));
    assert_eq!(chunk.len(), 11_000, "a failed append changes nothing");
    assert_eq!(chunk.pad_to_block(), 1288);
    assert_eq!(chunk.len(), 12288);
    assert_eq!(chunk.pad_to_block(), 0);
    assert_eq!(chunk.as_bytes()[11_000..], [0; 1288]);
}

#[test]
fn published_bytes_are_mutable_only_through_sole_reference() {
    let mut chunk = Chunk::new(&pool(0), 100);
    chunk.push(b"head").unwrap();
    chunk.unique().unwrap()[0] = b'H';
    let slice = chunk.slice(0..4);
    assert!(chunk.is_shared());
    assert!(chunk.unique().is_none());
    assert!(!chunk.clear());
    assert_eq!(&slice[..], b"Head");
    drop(slice);
    assert!(chunk.clear());
    assert!(chunk.is_empty());
}

#[test]
fn memory_returns_to_pool_when_last_slice_is_dropped() {
    let pool = pool(1 << 20);
    let chunk = Chunk::new(&pool, 8192);
    chunk.push(b"kept").unwrap();
    let slice = chunk.slice(0..4);
    drop(chunk);
    assert_eq!((pool.stats().used_bytes, pool.stats().free_bytes), (8192, 0));
    assert_eq!(&slice[..], b"kept");
    drop(slice);
    assert_eq!((pool.stats().used_bytes, pool.stats().free_bytes), (0, 8192));
}

#[test]
fn memory_is_recycled_by_size_class_up_to_budget() {
    let pool = pool(12 << 10);
    let three: Vec<_> = [4096, 8192, 4096].map(|bytes| Chunk::new(&pool, bytes)).into();
    drop(three);
    assert_eq!(pool.stats().free_bytes, 12 << 10, "the third 4 KiB did not fit");
    let _held = [8000, 1].map(|bytes| Chunk::new(&pool, bytes));
    let stats = pool.stats();
    assert_eq!((stats.fresh_count, stats.recycled_count, stats.free_bytes), (3, 2, 0));
}

#[test]
fn release_frees_only_unused_memory() {
    let pool = pool(1 << 20);
    let used = Chunk::new(&pool, 4096);
    used.push(b"in use").unwrap();
    drop((Chunk::new(&pool, 100 << 10), pool.frame(100 << 10, 0)));
    assert!(pool.stats().free_bytes >= 200 << 10);
    pool.release();
    assert_eq!((pool.stats().used_bytes, pool.stats().free_bytes), (4096, 0));
    assert_eq!(used.as_bytes(), b"in use");
    drop(used);
    assert_eq!(pool.stats().free_bytes, 4096, "freed memory is still pooled after a release");
}

#[test]
fn new_memory_is_zeroed() {
    let chunk = Chunk::new(&pool(0), 4096);
    chunk
        .push_with(4096, |bytes| assert!(bytes.iter().all(|&byte| byte == 0), "never written"))
        .unwrap();
}

#[test]
#[should_panic(expected = "re-entrant append")]
fn reentrant_append_panics() {
    let chunk = Chunk::new(&pool(0), 4096);
    let again = chunk.clone();
    chunk.push_with(10, |_| assert!(again.push(b"x").is_ok())).unwrap();
}

#[test]
fn panicking_append_leaves_chunk_unchanged() {
    let chunk = Chunk::new(&pool(0), 4096);
    chunk.push(b"before").unwrap();
    let filling = std::panic::AssertUnwindSafe(|| chunk.push_with(10, |_| panic!("planted")));
    assert!(std::panic::catch_unwind(filling).is_err());
    assert_eq!(chunk.as_bytes(), b"before");
    chunk.push(b" after").unwrap();
    assert_eq!(chunk.as_bytes(), b"before after");
}

/// Bytes whose value is their position modulo 256. Copied and compared in bulk because Miri is slow
/// per byte.
fn counted(positions: Range<usize>) -> Vec<u8> {
    let all: Vec<u8> = (0..=255).collect();
    let first = positions.start % 256;
    all.repeat(positions.len() / 256 + 2)[first..first + positions.len()].to_vec()
}

/// Receives a frame of `bytes` whose byte at offset 10 is block-aligned.
fn received(pool: &Pool, bytes: usize) -> Bytes {
    let mut frame = pool.frame(bytes, 10);
    while frame.received() < bytes {
        let count = frame.unfilled().len().min(5000);
        let from = frame.received();
        frame.unfilled()[..count].copy_from_slice(&counted(from..from + count));
        frame.advance(count);
    }
    frame.finish()
}

#[test]
fn aligned_frame_blocks_become_chunk_without_copy() {
    let pool = pool(1 << 20);
    let frame = received(&pool, 20_010);
    assert_eq!(frame.len(), 20_010);
    assert!(frame == counted(0..20_010));
    assert!(Chunk::shared(frame.slice(10..20_010)).is_none(), "not whole blocks");
    assert!(Chunk::shared(frame.slice(11..4107)).is_none(), "not block-aligned");
    assert!(Chunk::shared(frame.slice(10..10)).is_none(), "empty");
    let mut chunk = Chunk::shared(frame.slice(10..16_394)).unwrap();
    assert_eq!(chunk.as_bytes().as_ptr(), frame[10..].as_ptr());
    assert_eq!((chunk.len(), chunk.capacity(), chunk.remaining()), (16_384, 16_384, 0));
    drop(frame);
    // Other holders of the `Bytes` might still exist.
    assert!(chunk.unique().is_none() && !chunk.clear());
    assert_eq!(chunk.push(b"x"), Err(ChunkFull));
    assert_eq!(chunk.pad_to_block(), 0);
    let slice = chunk.slice(4096..4106);
    drop(chunk);
    assert_eq!(pool.stats().free_bytes, 0);
    assert_eq!(slice[..], std::array::from_fn::<u8, 10, _>(|at| (4106 + at) as u8));
    drop(slice);
    assert_eq!((pool.stats().used_bytes, pool.stats().free_bytes), (0, 64 << 10));
}

fn all_bytes(pool: &Pool) -> usize {
    pool.stats().used_bytes + pool.stats().free_bytes
}

#[test]
fn large_memory_freed_on_any_thread_is_reused_for_any_size() {
    let pool = pool(1 << 20);
    let frames: Vec<_> = (0..4).map(|_| received(&pool, 250_000)).collect();
    assert_eq!((pool.stats().used_bytes, pool.stats().fresh_count), (1 << 20, 4));
    std::thread::spawn(|| drop(frames)).join().unwrap();
    assert_eq!((pool.stats().used_bytes, pool.stats().free_bytes), (0, 1 << 20));
    let chunks: Vec<_> = (0..8).map(|_| Chunk::new(&pool, 100 << 10)).collect();
    assert_eq!((chunks[0].capacity(), pool.stats().free_bytes), (128 << 10, 0));
    drop(chunks);
    let whole = received(&pool, 1_000_000);
    assert_eq!((pool.stats().used_bytes, pool.stats().fresh_count), (1 << 20, 4));
    // Allocations beyond the budget succeed, but the memory is not kept afterwards.
    let more: Vec<_> = (0..3).map(|_| received(&pool, 1_000_000)).collect();
    assert_eq!(all_bytes(&pool), 4 << 20);
    drop((whole, more));
    assert!(all_bytes(&pool) <= 1 << 20, "{:?}", pool.stats());
}

#[test]
fn memory_is_reused_while_over_budget() {
    let pool = pool(1 << 20);
    let _cache = Chunk::new(&pool, 1 << 20);
    for _ in 0..10 {
        drop(Chunk::new(&pool, 64 << 10));
    }
    assert_eq!((pool.stats().fresh_count, pool.stats().recycled_count), (2, 9));
    drop(Chunk::new(&pool, 512 << 10));
    assert_eq!(pool.stats().free_bytes, 64 << 10, "only the reserve is kept");
}

#[test]
fn fragments_are_released_for_larger_allocation() {
    let pool = pool(1 << 20);
    let mut chunks: Vec<_> = (0..16).map(|_| Some(Chunk::new(&pool, 64 << 10))).collect();
    chunks.iter_mut().step_by(2).for_each(|it| drop(it.take()));
    assert_eq!((pool.stats().free_bytes, pool.stats().fresh_count), (512 << 10, 16));
    let large = Chunk::new(&pool, 256 << 10);
    assert_eq!((pool.stats().free_bytes, pool.stats().fresh_count), (256 << 10, 17));
    assert_eq!((large.capacity(), all_bytes(&pool)), (256 << 10, 1 << 20));
    // Small buffers count against the same budget.
    let small = Chunk::new(&pool, 4096);
    assert_eq!((small.capacity(), pool.stats().free_bytes), (4096, 192 << 10));
}

#[test]
fn allocations_never_overlap() {
    let pool = pool(4 << 20);
    let mut chunks = Vec::new();
    let mut random = 1_u32;
    let mut below = |bound: u32| {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (random >> 16) % bound
    };
    let rounds: u32 = if cfg!(miri) { 500 } else { 5000 };
    for round in 0..rounds {
        if below(5) < 2 && !chunks.is_empty() {
            let (mark, chunk): (u32, Chunk) =
                chunks.swap_remove(below(chunks.len() as u32) as usize);
            assert!(chunk.as_bytes() == mark.to_le_bytes().repeat(chunk.len() / 4), "{mark}");
        } else if pool.stats().used_bytes
            < if (round / (rounds / 5)).is_multiple_of(2) { 3 << 20 } else { 12 << 20 }
        {
            // The region is twice the budget; beyond that the global allocator is used.
            let chunk = Chunk::new(&pool, 1 << (10 + below(10)));
            let mark = round.to_le_bytes().repeat(chunk.capacity() / 4);
            chunk.push(&mark).unwrap();
            chunks.push((round, chunk));
        }
        if round % (rounds / 5) == rounds / 5 - 1 {
            pool.release();
        }
    }
    assert!(pool.stats().recycled_count > u64::from(rounds) / 10, "{:?}", pool.stats());
    drop(chunks);
    assert!(all_bytes(&pool) <= 4 << 20, "{:?}", pool.stats());
}

#[test]
fn lazy_chunk_prefaults_new_pages_as_it_is_filled() {
    const STEP: usize = PAGING_STEP_BYTES;
    let pool = Pool::new(Paging::Ahead, 16 * STEP);
    let chunk = Chunk::lazy(&pool, 4 * STEP);
    let mut paged = vec![chunk.0.paged.get()];
    for count in [1, STEP - 1, STEP + 1, 2 * STEP - 1] {
        chunk.push(&vec![7; count]).unwrap();
        paged.push(chunk.0.paged.get());
    }
    assert_eq!(paged, [0, STEP, STEP, 3 * STEP, 4 * STEP]);
    assert!(chunk.as_bytes() == vec![7; 4 * STEP]);
    drop(chunk);
    let (recycled, eager) = (Chunk::lazy(&pool, 4 * STEP), Chunk::new(&pool, 4 * STEP));
    assert_eq!([recycled.0.paged.get(), eager.0.paged.get()], [4 * STEP; 2]);
}
