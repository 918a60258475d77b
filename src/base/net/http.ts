/**
 * Loads Node's HTTP module without `import`, to save memory and startup time. An import would evaluate all the module's
 * exports, which loads the implementation of `fetch`. That costs 5 MB per process, and more than doubles the run time
 * of most CLI commands.
 */
export const { Agent, createServer, request, STATUS_CODES } = process.getBuiltinModule('node:http');
