/**
 * Runs pg_dump.wasm, which is Postgres' pg_dump compiled to WebAssembly by the PGlite project (see README.md in this
 * directory). It needs its own process, because it blocks while it waits for the server.
 *
 * Its session is the socket on file descriptor 3, which the parent lends to it (lent-session.ts). The dump goes to
 * stdout, and errors go to stderr. The only files that it sees are its own executable and /dev/urandom.
 *
 * The program's imports are Emscripten's ABI for a main module: its memory and its system calls.
 */
import { randomFillSync } from 'node:crypto';
import { readFileSync, readSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { setFlagsFromString } from 'node:v8';
import { MessageBoundary } from './message-boundary.ts';

const SESSION = 3;
const RANDOM = 4;
const PATH = '/pg_dump';
const ENVIRONMENT = ['HOME=/', 'LC_ALL=C', `PGDATABASE=${process.env['PGDATABASE'] ?? ''}`, 'PGUSER=strata'];
const PAGE_SIZE = 65_536;
const OUTPUT_SIZE = 1 << 16;
/** WASI error numbers. */
const NO_ENTRY = 44;
const INVALID = 28;
const NOT_SUPPORTED = 52;
const O_CREAT = 0o100;
const NO_FILES =
  'the bundled pg_dump writes only plain and custom format, to standard output: ' +
  'use "strata dump --file" for a file, or --pg-dump with an installed pg_dump for tar and directory format\n';
/**
 * A WebAssembly module that wraps a JavaScript callback of type (i32, i32) -> i32, by importing it and exporting it
 * again. The wrapper is needed because a WebAssembly table can store only WebAssembly functions.
 */
const CALLBACK = new WebAssembly.Module(
  Buffer.from('0061736d0100000001070160027f7f017f02070101610166000007050101660000', 'hex'),
);

interface Program {
  readonly __indirect_function_table: WebAssembly.Table;
  readonly __wasm_call_ctors: () => void;
  readonly __main_argc_argv: (count: number, values: number) => number;
  readonly fflush: (file: number) => number;
  readonly pgl_set_rw_cbs: (read: number, write: number) => void;
  readonly setThrew: (threw: number, value: number) => void;
  readonly emscripten_stack_get_current: () => number;
  readonly _emscripten_stack_restore: (pointer: number) => void;
  readonly _emscripten_stack_alloc: (size: number) => number;
}

class Exit extends Error {
  readonly code: number;

  constructor(code: number) {
    super(`exit code ${code}`);
    this.code = code;
  }
}

const LONG_JUMP = Symbol('longjmp');
const memory = new WebAssembly.Memory({ initial: 1024, maximum: 32_768 });
const output = Buffer.alloc(OUTPUT_SIZE);
let outputLength = 0;
const border = new MessageBoundary();
let hasPaused = false;
// Make V8 optimize only the functions that stay busy in a long dump. With its default budget, the optimizing compiler
// takes more CPU time than the rest of a schema dump.
setFlagsFromString('--wasm-tiering-budget=1000000000');
const module = new WebAssembly.Module(readFileSync(join(import.meta.dirname, 'pg_dump.wasm')));
const program = new WebAssembly.Instance(module, importsOf(module)).exports as unknown as Program;
const table = program.__indirect_function_table;
program.__wasm_call_ctors();
program.pgl_set_rw_cbs(
  callback(receive),
  callback((at, size) => {
    writeAll(SESSION, bytes().subarray(at, at + size));
    return size;
  }),
);
process.exitCode = run([PATH, ...process.argv.slice(2)]);

function run(values: readonly string[]): number {
  const pointers = program._emscripten_stack_alloc(4 * (values.length + 1));
  values.forEach((value, i) => {
    const at = program._emscripten_stack_alloc(Buffer.byteLength(value) + 1);
    bytes().write(`${value}\0`, at);
    bytes().writeUInt32LE(at, pointers + 4 * i);
  });
  bytes().writeUInt32LE(0, pointers + 4 * values.length);
  try {
    const code = program.__main_argc_argv(values.length, pointers);
    program.fflush(0);
    return code;
  } catch (error) {
    if (error instanceof Exit) return error.code;
    throw error;
  } finally {
    flush();
  }
}

/**
 * Implements pg_dump's read from its Postgres connection, which is a blocking socket. After a long message, libpq keeps
 * reading until no data is available before it parses anything, so a blocking read would hang. At a message boundary,
 * the first call therefore reports no data, and only the next call blocks.
 */
function receive(at: number, size: number): number {
  if (border.isReached && !hasPaused) {
    hasPaused = true;
    return 0;
  }
  hasPaused = false;
  const length = readSync(SESSION, bytes(), at, size, null);
  border.advance(bytes().subarray(at, at + length));
  return length;
}

/** Returns a new view of the WebAssembly memory each time, because growing the memory replaces its buffer. */
function bytes(): Buffer {
  return Buffer.from(memory.buffer);
}

function textAt(at: number): string {
  const all = bytes();
  return all.toString('utf8', at, all.indexOf(0, at));
}

function writeAll(file: number, data: Buffer): void {
  for (let at = 0; at < data.length;) at += writeSync(file, data, at);
}

function flush(): void {
  writeAll(1, output.subarray(0, outputLength));
  outputLength = 0;
}

/**
 * Fails with a clear message when pg_dump tries to create a file. Its own message would blame a missing file or
 * directory.
 */
function rejectNewFile(): never {
  writeAll(2, Buffer.from(NO_FILES));
  throw new Exit(1);
}

function callback(call: (at: number, size: number) => number): number {
  const { f } = new WebAssembly.Instance(CALLBACK, { a: { f: call } }).exports;
  const index = table.grow(1);
  table.set(index, f);
  return index;
}

function importsOf(of: WebAssembly.Module): WebAssembly.Imports {
  /**
   * Supports setjmp and longjmp in the WebAssembly program. Calls a function, and catches the exception that represents
   * a longjmp out of it.
   */
  const invoke = (index: number, ...values: number[]): number => {
    const stack = program.emscripten_stack_get_current();
    try {
      return (table.get(index) as (...of: number[]) => number)(...values);
    } catch (error) {
      if (error !== LONG_JUMP) throw error;
      program._emscripten_stack_restore(stack);
      program.setThrew(1, 0);
      return 0;
    }
  };
  const exit = (code: number): never => {
    throw new Exit(code);
  };
  /** Calls `each` for every buffer of an iovec array, and stores the total size at `total`. */
  const vector = (list: number, count: number, total: number, each: (piece: Buffer) => void): number => {
    const all = bytes();
    let size = 0;
    for (let i = 0; i < count; i++) {
      const [at, length] = [all.readUInt32LE(list + 8 * i), all.readUInt32LE(list + 8 * i + 4)];
      each(all.subarray(at, at + length));
      size += length;
    }
    all.writeUInt32LE(size, total);
    return 0;
  };
  const env: Record<string, WebAssembly.Value> = {
    memory,
    invoke_ii: invoke,
    invoke_iiii: invoke,
    invoke_vii: invoke,
    _emscripten_throw_longjmp: () => {
      throw LONG_JUMP;
    },
    exit,
    proc_exit: exit,
    emscripten_resize_heap: (size: number) => {
      try {
        memory.grow(Math.ceil(((size >>> 0) - memory.buffer.byteLength) / PAGE_SIZE));
        return 1;
      } catch {
        return 0; // The WebAssembly memory cannot grow. Returning 0 makes pg_dump's malloc fail.
      }
    },
    environ_sizes_get: (count: number, size: number) => {
      bytes().writeUInt32LE(ENVIRONMENT.length, count);
      bytes().writeUInt32LE(Buffer.byteLength(`${ENVIRONMENT.join('\0')}\0`), size);
      return 0;
    },
    environ_get: (pointers: number, at: number) => {
      ENVIRONMENT.forEach((variable, i) => {
        bytes().writeUInt32LE(at, pointers + 4 * i);
        at += bytes().write(`${variable}\0`, at);
      });
      return 0;
    },
    clock_time_get: (_clock: number, _precision: bigint, at: number) => {
      bytes().writeBigUInt64LE(BigInt(Date.now()) * 1_000_000n, at);
      return 0;
    },
    emscripten_date_now: () => Date.now(),
    emscripten_get_now: () => performance.now(),
    __syscall_stat64: (path: number, at: number) => {
      if (textAt(path) !== PATH) return -NO_ENTRY;
      bytes()
        .fill(0, at, at + 88)
        .writeUInt32LE(0o100755, at + 4); // st_mode: a regular file with permissions 755.
      return 0;
    },
    __syscall_faccessat: () => 0,
    __syscall_readlinkat: () => -INVALID,
    __syscall_openat: (_directory: number, path: number, flags: number) => {
      if ((flags & O_CREAT) !== 0) return rejectNewFile();
      return textAt(path) === '/dev/urandom' ? RANDOM : -NO_ENTRY;
    },
    __syscall_mkdirat: rejectNewFile,
    __syscall_fcntl64: () => 0,
    __syscall_dup: (file: number) => file,
    fd_close: () => 0,
    fd_read: (_file: number, list: number, count: number, total: number) =>
      vector(list, count, total, (piece) => randomFillSync(piece)),
    fd_write: (file: number, list: number, count: number, total: number) =>
      vector(list, count, total, (piece) => {
        if (outputLength + piece.length > OUTPUT_SIZE || file !== 1) flush();
        if (piece.length > OUTPUT_SIZE || file !== 1) writeAll(file, piece);
        else outputLength += piece.copy(output, outputLength);
      }),
  };
  const imports: WebAssembly.Imports = {};
  for (const { module: group, name } of WebAssembly.Module.imports(of)) {
    (imports[group] ??= {})[name] = env[name] ?? (() => -NOT_SUPPORTED);
  }
  return imports;
}
