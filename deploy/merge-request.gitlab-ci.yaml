# GitLab CI jobs that keep a database branch for each merge request. Each push resets the branch, runs your migrations
# there, and updates one comment with their locks and changes. See docs/guides/pull-requests.md.
#
# 1. Copy these jobs into .gitlab-ci.yml, and replace `npm run migrate` with your command.
# 2. Save the address of Strata's API, such as https://db.example.com:55480, as the CI/CD variable STRATA_API_URL. If
#    Strata generated its own certificate, save its tls/cert.pem as the variable NODE_EXTRA_CA_CERTS, of the type File.
# 3. Run `strata api-keys create ci --sandbox staging`, and save the key as the masked variable
#    STRATA_API_KEY.
# 4. Save a project access token with the role Reporter and the scope `api` as the masked variable GITLAB_TOKEN. On the
#    free plan of GitLab.com, use the personal access token of a separate account with that role.
#
# Clear "Protect variable" for each variable: a merge request's pipeline does not get protected variables.
# Give the last two variables the environment scope `database/*`, so that other jobs do not get them.
.database:
  stage: test
  image: node:26
  resource_group: database-$CI_MERGE_REQUEST_IID
  variables:
    BRANCH: mr-$CI_MERGE_REQUEST_IID
  before_script:
    - env -u STRATA_API_KEY -u GITLAB_TOKEN npm install --global --allow-remote=all "${STRATA_API_URL%/}/client.tgz"
      ${NODE_EXTRA_CA_CERTS:+--cafile="$NODE_EXTRA_CA_CERTS"}

preview-database:
  extends: .database
  rules:
    # Skip the merge requests of forks.
    - if: $CI_PIPELINE_SOURCE == "merge_request_event" && $CI_MERGE_REQUEST_SOURCE_PROJECT_ID == $CI_MERGE_REQUEST_PROJECT_ID
  environment:
    name: database/mr-$CI_MERGE_REQUEST_IID
    on_stop: delete-database
  script:
    - env -u STRATA_API_KEY -u GITLAB_TOKEN npm ci
    - env -u GITLAB_TOKEN strata branches rehearse --keep-as "$BRANCH" --output markdown -- npm run migrate > comment.md
    - DATABASE_URL=$(strata connection-string "$BRANCH")
    - export DATABASE_URL
    # Add the commands that test or deploy with DATABASE_URL here. GitLab cannot mask its value, so do not print it.
  after_script:
    - strata pr-comment comment.md

# GitLab runs this job when the merge request is merged or closed.
delete-database:
  extends: .database
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event" && $CI_MERGE_REQUEST_SOURCE_PROJECT_ID == $CI_MERGE_REQUEST_PROJECT_ID
      when: manual
      allow_failure: true
  environment:
    name: database/mr-$CI_MERGE_REQUEST_IID
    action: stop
  variables:
    GIT_STRATEGY: none # The merge may have deleted the Git branch.
  script:
    - strata branches delete "$BRANCH" --if-exists --now --yes
