/**
 * Node's HTTP module, loaded without `import`. An import evaluates all its exports, which loads the implementation of
 * `fetch`. That costs 5 MB in each process, and takes longer than most commands do otherwise.
 */
export const { Agent, createServer, request, STATUS_CODES } = process.getBuiltinModule('node:http');
