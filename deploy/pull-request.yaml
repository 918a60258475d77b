# A GitHub Actions workflow that keeps a database branch for each pull request. Each push resets the branch, runs your
# migrations there, and updates one comment with their locks and changes. See docs/guides/pull-requests.md.
#
# 1. Copy this file to .github/workflows, and replace `npm run migrate` with your command.
# 2. Save the address of Strata's API, such as https://db.example.com:55480, as the repository variable STRATA_API_URL.
#    If Strata generated its own certificate, save the text of its tls/cert.pem as the variable STRATA_CA.
# 3. Run `strata api-keys create ci --sandbox staging`, and save the key as the repository secret
#    STRATA_API_KEY.
#
# Do not change the event to pull_request_target, which would give the key to the code of forks.
name: Database

on:
  pull_request:
    types: [opened, reopened, synchronize, closed]

permissions:
  contents: read

concurrency: database-${{ github.event.number }}

env:
  BRANCH: pr-${{ github.event.number }}
  STRATA_API_URL: ${{ vars.STRATA_API_URL }}

jobs:
  preview:
    # The pull requests of forks and of Dependabot get no secrets.
    if: >-
      github.event.action != 'closed' &&
      github.event.pull_request.head.repo.full_name == github.repository && github.actor != 'dependabot[bot]'
    runs-on: ubuntu-latest
    permissions:
      contents: read
      pull-requests: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: npm ci

      - name: Install Strata's client
        run: |
          if [ -n "$STRATA_CA" ]; then
            export NODE_EXTRA_CA_CERTS=$RUNNER_TEMP/strata-ca.pem
            echo "$STRATA_CA" > "$NODE_EXTRA_CA_CERTS"
            echo "NODE_EXTRA_CA_CERTS=$NODE_EXTRA_CA_CERTS" >> "$GITHUB_ENV"
            export npm_config_cafile=$NODE_EXTRA_CA_CERTS
          fi
          npm install --global --allow-remote=all "${STRATA_API_URL%/}/client.tgz"
        env:
          STRATA_CA: ${{ vars.STRATA_CA }}

      - name: Migrate
        id: migrate
        run: strata branches rehearse --keep-as "$BRANCH" --output markdown -- npm run migrate > "$RUNNER_TEMP/comment.md"
        env:
          STRATA_API_KEY: ${{ secrets.STRATA_API_KEY }}

      - name: Comment
        if: ${{ !cancelled() && steps.migrate.outcome != 'skipped' }}
        run: strata pr-comment "$RUNNER_TEMP/comment.md"
        env:
          GITHUB_TOKEN: ${{ github.token }}

      - name: Set DATABASE_URL
        run: |
          url=$(strata connection-string "$BRANCH")
          echo "::add-mask::${url//%/%25}"
          echo "DATABASE_URL=$url" >> "$GITHUB_ENV"
        env:
          STRATA_API_KEY: ${{ secrets.STRATA_API_KEY }}

      # Add the steps that test or deploy with DATABASE_URL here.

  delete:
    if: >-
      github.event.action == 'closed' &&
      github.event.pull_request.head.repo.full_name == github.repository && github.actor != 'dependabot[bot]'
    runs-on: ubuntu-latest
    steps:
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install Strata's client
        run: |
          if [ -n "$STRATA_CA" ]; then
            export NODE_EXTRA_CA_CERTS=$RUNNER_TEMP/strata-ca.pem
            echo "$STRATA_CA" > "$NODE_EXTRA_CA_CERTS"
            echo "NODE_EXTRA_CA_CERTS=$NODE_EXTRA_CA_CERTS" >> "$GITHUB_ENV"
            export npm_config_cafile=$NODE_EXTRA_CA_CERTS
          fi
          npm install --global --allow-remote=all "${STRATA_API_URL%/}/client.tgz"
        env:
          STRATA_CA: ${{ vars.STRATA_CA }}

      - name: Delete
        run: strata branches delete "$BRANCH" --if-exists --now --yes
        env:
          STRATA_API_KEY: ${{ secrets.STRATA_API_KEY }}
