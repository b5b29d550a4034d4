// Runs promises to their end within one call. QuickJS's own queue does not run in a synchronous export,
// so the build compiles `async` to promises, and core-js implements those on these queues.
const microtasks: (() => void)[] = [];
const tasks: (() => void)[] = [];

Object.assign(globalThis, {
  Promise: undefined,
  queueMicrotask: (task: () => void) => void microtasks.push(task),
  setImmediate: (task: () => void) => (tasks.push(task), task),
  clearImmediate: (task: () => void) => tasks.includes(task) && tasks.splice(tasks.indexOf(task), 1),
});

/** Runs all pending tasks, and returns the value of a promise or throws its error. */
export function settle<T>(value: T | Promise<T>): T {
  let result = (): T => {
    if (value instanceof Promise) throw new Error("the returned promise never settles");
    return value;
  };
  if (value instanceof Promise) {
    value.then((resolved) => (result = () => resolved), (error) => (result = () => { throw error; }));
  }
  for (let task; (task = microtasks.shift() ?? tasks.shift()); ) task();
  return result();
}
