/** Loads the code that connects to a source on demand, so that a platform that follows nothing starts without it. */
export async function loadSourceCode() {
  const [connect, marker, connection, objects, removal, standbys, xids, application, writers] = await Promise.all([
    import('../../follow/source/connect.ts'),
    import('../../follow/source/owner-marker.ts'),
    import('../../follow/source/source-connection.ts'),
    import('../../follow/source/source-objects.ts'),
    import('../../follow/source/slot-removal.ts'),
    import('../../follow/source/synchronous-standbys.ts'),
    import('../../follow/source/transaction-ids.ts'),
    import('../../follow/source/application.ts'),
    import('../../follow/source/writer-sessions.ts'),
  ]);
  return {
    ...connect,
    ...marker,
    ...connection,
    ...objects,
    ...removal,
    ...standbys,
    ...xids,
    ...application,
    ...writers,
  };
}
