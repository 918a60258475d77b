/** The routes of a major upgrade in place. They are not in Neon's API. */
import type { ApiScope } from '../../routes/serve.ts';

export function registerUpgrades({ serve, show, control: { branches, upgrades } }: ApiScope): void {
  serve('GET /projects/:project/branches/:branch/upgrade', async ({ params, query }) => {
    const branch = branches.ready(params.project, params.branch);
    const options = { ...query, pg_version: Number(query.pg_version) };
    return { upgrade: await upgrades.plan(branch, options, query.new_branch !== 'true') };
  });

  serve('POST /projects/:project/branches/:branch/upgrade', async ({ params, body }) => {
    const upgraded = await upgrades.inPlace(branches.ready(params.project, params.branch), body);
    return { ...show.change(upgraded), backup: show.branch(upgraded.backup), upgrade: upgraded.upgrade };
  });
}
