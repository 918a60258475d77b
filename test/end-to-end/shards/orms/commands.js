/** The commands of the trackers that run on Node. tracker.ts describes them. */
export async function runCommand(createTables, operations) {
  if (process.argv[2] === 'create') return createTables();
  const outcomes = {};
  for (const [name, work] of Object.entries(operations)) {
    try {
      outcomes[name] = { value: (await work()) ?? null };
    } catch (error) {
      outcomes[name] = { error: (error.cause ?? error).message };
    }
  }
  console.log(JSON.stringify(outcomes));
}
