# README.md lists the variables of the project. terraform/ci.tf decides which job may write.
workflow:
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
    - if: $CI_COMMIT_BRANCH == "main"

default:
  image: $JOB_IMAGE

.login:
  id_tokens:
    ID_TOKEN:
      aud: raftreg

check:
  script:
    - ./mesh.sh check production

plan:
  extends: .login
  needs: [check]
  rules:
    - if: $CI_PIPELINE_SOURCE != "schedule"
  script:
    - ./mesh.sh plan production
  artifacts:
    paths: [plan.txt]

# A person reads the plan of main, and then starts this job.
apply:
  extends: .login
  stage: deploy
  needs: [plan]
  rules:
    - if: $CI_COMMIT_BRANCH == "main" && $CI_PIPELINE_SOURCE =~ /^(push|web)$/
      when: manual
  resource_group: production
  script:
    - RAFTREG_AUTHOR="$GITLAB_USER_LOGIN" ./mesh.sh apply production "$CI_COMMIT_SHORT_SHA $CI_COMMIT_TITLE"

drift:
  extends: .login
  rules:
    - if: $CI_PIPELINE_SOURCE == "schedule"
  script:
    - ./mesh.sh drift production
