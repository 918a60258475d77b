/** Pins the literals of the SQL files to the constants that the agent uses. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ANSWER_BYTES_MAX } from '../../api/control.ts';
import { FOLLOW_STATE } from '../../api/follow/state-table.ts';
import { readSqlFile } from '../../postgres/sql-text.ts';
import { NODES_FILE } from '../pgdata/compute-nodes.ts';
import { OWNER_GROUP } from './admin.ts';
import { QUESTION_BYTES_MAX } from './platform-requests.ts';

test("the literals in a compute's SQL files equal the constants in TypeScript", () => {
  const literals = {
    'branch-functions.sql': [`length(asked) > ${QUESTION_BYTES_MAX} THEN`, `, 0, ${ANSWER_BYTES_MAX}, true)`],
    'branch-function-privileges.sql': [`TO ${OWNER_GROUP};`],
    'follow-state.sql': [`CREATE TABLE ${FOLLOW_STATE} (`],
    '../pgdata/compute-nodes.sql': [`'../${NODES_FILE}'`],
  };
  for (const [name, texts] of Object.entries(literals))
    for (const text of texts) assert(readSqlFile(import.meta.dirname, name).includes(text), `${name} lacks ${text}`);
});
