//! Task storage and run queues of one shard.
//!
//! A waker is an integer instead of a pointer: engine number, slot and slot generation. Cloning and
//! dropping it are free. A waker that outlives its task does nothing, or causes a spurious wake-up
//! once per 16 million reuses of the slot.
#![expect(unsafe_code, reason = "wakers are built from a raw vtable")]

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, RawWaker, RawWakerVTable, Waker};

use super::cross_thread;
use crate::TaskClass;
use crate::recorder::{Purpose, Recorder, TaskTag};

pub(crate) type BoxedTask = Pin<Box<dyn Future<Output = ()>>>;

/// Identifies a task among all live tasks of this process.
///
/// ```text
/// 63      48 47         24 23      0
/// ├─ engine ─┼─ generation ─┼─ slot ─┤
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TaskId(u64);

const SLOT_BITS: u32 = 24;
const SLOTS_MAX: usize = 1 << SLOT_BITS;

impl TaskId {
    fn new(engine: u16, generation: u32, slot: usize) -> Self {
        let generation = u64::from(generation) % SLOTS_MAX as u64;
        Self(u64::from(engine) << 48 | generation << SLOT_BITS | slot as u64)
    }
    pub(super) fn engine(self) -> u16 {
        (self.0 >> 48) as u16
    }
    /// The id of the next task in the same slot.
    fn successor(self) -> Self {
        Self::new(self.engine(), ((self.0 >> SLOT_BITS) as u32).wrapping_add(1), self.slot())
    }
    fn slot(self) -> usize {
        self.0 as usize % SLOTS_MAX
    }

    /// Wakes the task from any thread.
    pub(super) fn wake(self) {
        let here = CURRENT.try_with(|current| match &*current.borrow() {
            Some(tasks) if tasks.engine == self.engine() => {
                tasks.wake(self);
                true
            }
            _ => false,
        });
        if here != Ok(true) {
            cross_thread::wake(self);
        }
    }

    pub(super) fn waker(self) -> Waker {
        const { assert!(size_of::<usize>() == 8, "a waker's number has 64 bits") };
        let data = std::ptr::without_provenance(self.0 as usize);
        // SAFETY: the vtable functions treat the pointer as an integer and never dereference it, so
        // the waker can be cloned, sent and dropped freely.
        unsafe { Waker::new(data, &WAKER) }
    }
}

static WAKER: RawWakerVTable = RawWakerVTable::new(
    |data| RawWaker::new(data, &WAKER),
    |data| TaskId(data.addr() as u64).wake(),
    |data| TaskId(data.addr() as u64).wake(),
    |_data| {},
);

thread_local! {
    /// The tasks of the event loop that runs on this thread.
    static CURRENT: RefCell<Option<Rc<Tasks>>> = const { RefCell::new(None) };
}

/// Sets this thread's current tasks and returns the previous value.
pub(super) fn enter(tasks: Option<Rc<Tasks>>) -> Option<Rc<Tasks>> {
    CURRENT.replace(tasks)
}

/// All tasks of a shard.
pub(crate) struct Tasks {
    engine: u16,
    all: RefCell<TaskTable>,
}

#[derive(Default)]
struct TaskTable {
    slots: Vec<Slot>,
    free: Vec<usize>,
    serve: VecDeque<TaskId>,
    background: VecDeque<TaskId>,
}

struct Slot {
    /// The id of the slot's task, or of its next task if the slot is free.
    id: TaskId,
    class: TaskClass,
    tag: TaskTag,
    /// Whether the task is in its class's run queue.
    queued: bool,
    /// `None` while the task is being polled, and always for the main task, which is on the event
    /// loop's stack.
    task: Option<BoxedTask>,
}

/// Slot of the main task. The event loop runs until that task completes.
const MAIN: usize = 0;
pub(super) const MAIN_TAG: TaskTag = TaskTag { name: "main", purpose: Purpose::Other };

/// The next task to run.
pub(super) enum NextTask {
    Main(TaskId),
    Task(TaskId, TaskTag, BoxedTask),
}

impl Tasks {
    pub(super) fn new(engine: u16) -> Rc<Self> {
        let tasks = Rc::new(Self { engine, all: RefCell::default() });
        let main = tasks.all.borrow_mut().insert(engine, TaskClass::Serve, MAIN_TAG, None);
        debug_assert_eq!(main.slot(), MAIN);
        tasks
    }

    /// Adds a task; it first runs in the next round.
    pub(super) fn spawn(&self, class: TaskClass, tag: TaskTag, task: BoxedTask) {
        self.all.borrow_mut().insert(self.engine, class, tag, Some(task));
    }

    /// Queues a task unless it is queued or has ended.
    pub(super) fn wake(&self, id: TaskId) {
        self.all.borrow_mut().wake(id);
    }

    #[inline]
    pub(super) fn ready(&self, class: TaskClass) -> usize {
        let all = self.all.borrow();
        match class {
            TaskClass::Serve => all.serve.len(),
            TaskClass::Background => all.background.len(),
        }
    }

    /// Takes the next ready task of a class out of its slot, to be polled.
    #[inline]
    pub(super) fn next(&self, class: TaskClass) -> Option<NextTask> {
        let mut all = self.all.borrow_mut();
        loop {
            let id = all.queue(class).pop_front()?;
            let Some(slot) = all.live(id) else { continue };
            slot.queued = false;
            match slot.task.take() {
                Some(task) => return Some(NextTask::Task(id, slot.tag, task)),
                None if id.slot() == MAIN => return Some(NextTask::Main(id)),
                // The task woke itself and then completed.
                None => {}
            }
        }
    }

    /// Polls a task once. If it completes, it is dropped before this returns.
    #[inline(always)]
    pub(super) fn run(&self, id: TaskId, mut task: BoxedTask, recorder: &Recorder) {
        let waker = id.waker();
        let outcome = poll_task(task.as_mut(), &mut Context::from_waker(&waker));
        if outcome.is_pending() {
            if let Some(slot) = self.all.borrow_mut().live(id) {
                slot.task = Some(task);
                slot.tag.purpose = recorder.set_purpose(Purpose::Other);
            }
            return;
        }
        self.all.borrow_mut().remove(id);
        // No borrow is held here, because the task's destructors may wake or spawn other tasks.
        drop(task);
    }

    /// Drops all tasks, including those that their destructors spawn.
    pub(super) fn clear(&self) {
        loop {
            let tasks: Vec<_> = {
                let mut all = self.all.borrow_mut();
                all.slots.iter_mut().filter_map(|slot| slot.task.take()).collect()
            };
            if tasks.is_empty() {
                return;
            }
            drop(tasks);
        }
    }
}

impl TaskTable {
    fn queue(&mut self, class: TaskClass) -> &mut VecDeque<TaskId> {
        match class {
            TaskClass::Serve => &mut self.serve,
            TaskClass::Background => &mut self.background,
        }
    }

    /// The slot of a task that has not ended.
    fn live(&mut self, id: TaskId) -> Option<&mut Slot> {
        let slot = self.slots.get_mut(id.slot())?;
        (slot.id == id).then_some(slot)
    }

    fn insert(
        &mut self,
        engine: u16,
        class: TaskClass,
        tag: TaskTag,
        task: Option<BoxedTask>,
    ) -> TaskId {
        let at = self.free.pop().unwrap_or(self.slots.len());
        assert!(at < SLOTS_MAX, "a shard has at most 16 million tasks");
        if at == self.slots.len() {
            let id = TaskId::new(engine, 0, at);
            self.slots.push(Slot { id, class, tag, queued: false, task: None });
        }
        let slot = &mut self.slots[at];
        (slot.class, slot.tag, slot.queued, slot.task) = (class, tag, true, task);
        let id = slot.id;
        self.queue(class).push_back(id);
        id
    }

    fn wake(&mut self, id: TaskId) {
        let Some(slot) = self.live(id) else { return };
        if !std::mem::replace(&mut slot.queued, true) {
            let class = slot.class;
            self.queue(class).push_back(id);
        }
    }

    fn remove(&mut self, id: TaskId) {
        if let Some(slot) = self.live(id) {
            slot.id = id.successor();
            self.free.push(id.slot());
        }
    }
}

/// All task code runs below this function, so that `ci/instructions` can count its instructions
/// without those of the event loop.
#[inline(never)]
pub(super) fn poll_task<T>(
    task: Pin<&mut dyn Future<Output = T>>,
    context: &mut Context<'_>,
) -> Poll<T> {
    task.poll(context)
}
