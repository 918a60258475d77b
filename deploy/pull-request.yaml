# Creates a database branch for each pull request, and posts a comment with what merging it would change: the schema,
# row counts by table, and conflicts. The comment contains no row values.
#
# 1. Copy this file to .github/workflows, and put your own command under "Migrate".
# 2. Run `strata api-keys create ci --project PROJECT`, and save the key as the repository secret STRATA_API_KEY.
# 3. Start a self-hosted runner on the platform's machine, as a user of its own, with strata, jq and GitHub's gh.
#    For a runner elsewhere, use an https URL, set NODE_EXTRA_CA_CERTS, and add --host to connection-string.
#
# Pull requests from forks are skipped, because the key grants access to all branches of the project.
name: Database

on:
  pull_request:
    types: [opened, reopened, synchronize, closed]

permissions:
  contents: read
  pull-requests: write

concurrency: database-${{ github.event.number }}

env:
  BRANCH: pr-${{ github.event.number }}
  STRATA_API_URL: http://127.0.0.1:55480
  STRATA_API_KEY: ${{ secrets.STRATA_API_KEY }}

jobs:
  compare:
    if: github.event.action != 'closed' && github.event.pull_request.head.repo.full_name == github.repository
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v4

      - name: Branch
        run: strata connection-string "$BRANCH" >/dev/null 2>&1 || strata branches create --name "$BRANCH" --disjoint-sequences >/dev/null

      - name: Migrate
        run: |
          DATABASE_URL=$(strata connection-string "$BRANCH")
          export DATABASE_URL
          npm ci && npm run migrate

      - name: Compare
        run: |
          strata branches merge "$BRANCH" --preview --output json > merge.json
          jq --raw-output '
            def name: [.schema_name, (.table_name // .name), .column] | map(select(. != null and . != "")) | join(".");
            "### What merging the database would change",
            (if (.schema_statements + .tables + .conflicts) == [] then "Nothing." else empty end),
            (if .schema_statements == [] then empty else "```sql", (.schema_statements[] | rtrimstr(";") + ";"), "```" end),
            (if .tables == [] then empty else "", "| table | inserted | updated | deleted |", "|---|---|---|---|" end),
            (.tables[] | "| \(name) | \(.inserted_rows) | \(.updated_rows) | \(.deleted_rows) |"),
            (if .conflicts == [] then empty else "", "**Conflicts**", "" end),
            (.conflicts | group_by([.kind, name])[] | "- \(.[0].kind) \(.[0] | name): \(length)"),
            (if .warnings == [] then empty else "", "**Warnings**", "" end),
            (.warnings[] | "- \(.message)"),
            (.notes[] | "", .)
          ' merge.json > comment.md

      - name: Comment
        run: gh pr comment "$NUMBER" --edit-last --create-if-none --body-file comment.md
        env:
          GH_TOKEN: ${{ github.token }}
          NUMBER: ${{ github.event.number }}

  delete:
    if: github.event.action == 'closed' && github.event.pull_request.head.repo.full_name == github.repository
    runs-on: self-hosted
    steps:
      - run: strata branches delete "$BRANCH" --yes
