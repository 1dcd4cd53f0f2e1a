"""The image in Docker: the compose file, its health check, and the ports of a sidecar."""

from tests.support.wheel import ROOT

RUN = "docker run --detach --read-only --health-interval 2s --health-timeout 60s"
OPEN = "-e RAFTREG_ACL_OPEN=true"
HEALTH = "docker inspect --format '<{{.State.Health.Status}}>'"
ADDRESS = "docker inspect --format '{{.NetworkSettings.IPAddress}}'"


async def test_the_compose_file(shell, image):
    """The lines of deploy/README.md. The image is built beforehand, without a network."""
    section = (ROOT / "deploy/README.md").read_text().split("## With containers\n\n")[1]
    key, up, nodes, dns = map(str.strip, section.split("\n\n")[0].splitlines())
    await shell.run(f"rm deploy && cp -r {ROOT}/deploy . && {key} && docker tag {image} raftreg")
    # The lab can't give a container more open files than it has itself.
    await shell.run('sed -i "s/nofile: .*/nofile: $(ulimit -Hn)/" deploy/docker/compose.yaml')
    compose = up.replace("docker compose", "docker-compose").removesuffix(" up --build")
    try:
        await shell.run(f"{compose} up -d")
        for number in "123":
            await shell.until(nodes, f'"server-{number}"')
            await shell.until(dns, f"agent-{number}.node.dc1.consul.")
        await shell.until("docker ps -q --filter health=healthy --filter name=raftreg | wc -l", "6")
    finally:
        await shell.run(f"{compose} down -v")


async def test_a_server_is_healthy_under_enforced_access_control(shell, image):
    enforced = "-e RAFTREG_ACL_ENABLED=true -e RAFTREG_BIND=127.0.0.1"
    try:
        await shell.run(f"{RUN} --name image-server {enforced} $IMAGE server")
        await shell.until(f"{HEALTH} image-server", "<healthy>")
        url = f"http://$({ADDRESS} image-server):8500/v1"
        await shell.until(f"curl -f {url}/status/ready", "ready")
        assert "Permission denied" in await shell.run(f"curl {url}/agent/self")
        assert await shell.run("docker exec image-server id -u") == "8300\n"
    finally:
        await shell.run("docker rm --force --volumes image-server")


async def test_a_sidecar_is_healthy_and_takes_calls_only_on_loopback(shell, image):
    beside = f"{RUN} --network container:image-dev"
    try:
        await shell.run(f"{RUN} --name image-dev --tmpfs /tmp $IMAGE")
        await shell.run(f"{beside} --name image-httpd busybox:stable httpd -f -h /etc")
        await shell.until(f"curl -f http://$({ADDRESS} image-dev):8500/v1/status/ready")
        await shell.run(f"{beside} --name image-api $IMAGE proxy --service api --local-port 80")
        await shell.run(f"{beside} --name image-web $IMAGE proxy --service web --upstream api:9191")
        await shell.until("docker exec image-httpd wget -qO- 127.0.0.1:9191/hostname")
        await shell.until(f"{HEALTH} image-web", "<healthy>")
        for port in (9191, 18000, 18001, 19000, 19001):
            await shell.run(f"docker exec image-web bash -c ': </dev/tcp/127.0.0.1/{port}'")
            outside = await shell.attempt(f": </dev/tcp/$({ADDRESS} image-dev)/{port}")
            assert "Connection refused" in outside.errors
    finally:
        await shell.run("docker rm --force --volumes image-{web,api,httpd,dev}")


async def test_the_start_line_of_a_consul_server_keeps_its_data_in_its_volume(shell, image):
    line = "agent -server -ui -bootstrap-expect=1 -client=0.0.0.0 -node=one"
    start = f"{RUN} --name image-swap --volume image-swap:/consul/data {OPEN} $IMAGE {line}"
    consul = "docker exec image-swap consul"
    try:
        await shell.run(start)
        await shell.until(f"{HEALTH} image-swap", "<healthy>")
        await shell.until(f"{consul} members", "one")
        await shell.run(f"{consul} kv put colour blue")
        await shell.run(f"docker rm --force image-swap && {start}")
        await shell.until(f"curl -f http://$({ADDRESS} image-swap):8500/v1/kv/colour?raw", "blue")
    finally:
        await shell.run("docker rm --force --volumes image-swap && docker volume rm image-swap")
