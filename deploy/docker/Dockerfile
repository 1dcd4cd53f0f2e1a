# syntax=docker/dockerfile:1
# An image with raftreg on a plain Python, run by an unprivileged user.
#   docker build -f deploy/docker/Dockerfile -t raftreg .
# Pin the base by digest in your own registry: --build-arg PYTHON=python:3.14-slim@sha256:...
ARG PYTHON=python:3.14-slim

FROM ${PYTHON} AS build
WORKDIR /src
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
COPY requirements/build.txt requirements/run.txt requirements/
RUN python -m venv /opt/raftreg \
    && /opt/raftreg/bin/pip install --require-hashes -r requirements/build.txt \
    && /opt/raftreg/bin/pip install --require-hashes --no-build-isolation -r requirements/run.txt
COPY pyproject.toml README.md LICENSE ./
COPY raftreg raftreg
COPY agent agent
COPY cli cli
COPY deploy/config deploy/config
COPY deploy/systemd deploy/systemd
COPY deploy/man deploy/man
RUN /opt/raftreg/bin/pip install --no-deps --no-build-isolation . \
    && /opt/raftreg/bin/pip uninstall --yes hatchling editables setuptools wheel pip

FROM ${PYTHON}
# The base image has no bytecode, so each process would compile its part of the standard library.
RUN python -m compileall -q -x '/(tests?|site-packages|idlelib)/' \
    "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
# Health checks that were written for Consul's image call these.
RUN command -v curl || (apt-get update && apt-get install -y --no-install-recommends curl wget \
    && rm -rf /var/lib/apt/lists/*)
# The data belong to group 0, which a container has that runs as any other user, as on OpenShift.
RUN groupadd --system --gid 8300 raftreg \
    && useradd --system --uid 8300 --gid raftreg --home-dir /var/lib/raftreg --shell /usr/sbin/nologin raftreg \
    && install -d -o raftreg -g root -m 0770 /var/lib/raftreg \
    && install -d /consul /consul/config \
    && install -d -o raftreg -g root -m 0770 /consul/data
COPY --from=build /opt/raftreg /opt/raftreg
COPY deploy/docker/healthcheck.py /opt/raftreg/
COPY deploy/docker/consul /opt/raftreg/bin/
# Not RAFTREG_CLIENT: a sidecar would obey it, and let the whole network call as its service.
ENV PATH=/opt/raftreg/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    RAFTREG_DATA_DIR=/var/lib/raftreg \
    RAFTREG_BIND=0.0.0.0 \
    RAFTREG_DEFAULT_CLIENT=0.0.0.0 \
    RAFTREG_DEFAULT_CONSUL_DIR=/consul \
    RAFTREG_LOG_FORMAT=json
# Numbers, so that Kubernetes can verify runAsNonRoot.
USER 8300:8300
VOLUME /var/lib/raftreg
# Compose then keeps the unnamed volume of a former Consul, whose data stop the start.
VOLUME /consul/data
EXPOSE 8300/tcp 8500/tcp 8501/tcp 8600/tcp 8600/udp
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 \
    CMD ["python", "-S", "/opt/raftreg/healthcheck.py"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["raftreg"]
CMD ["dev"]
