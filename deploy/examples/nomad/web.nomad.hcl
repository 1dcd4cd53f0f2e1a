# Serves the value of a key as the service `web`. docs/guides/login.md sets Nomad up for it.
job "web" {
  group "web" {
    network {
      port "http" {}
    }

    service {
      name = "web"
      port = "http"
      check {
        type     = "http"
        path     = "/"
        interval = "2s"
        timeout  = "2s"
      }
    }

    task "serve" {
      driver = "raw_exec"
      consul {} # gives the task a token, with which its template reads the key

      template {
        data        = "{{ key \"app/web/greeting\" }}\n"
        destination = "local/index.html"
        change_mode = "noop"
      }

      config {
        command = "python3"
        args    = ["-m", "http.server", "-d", "local", "-b", "${NOMAD_IP_http}", "${NOMAD_PORT_http}"]
      }
    }
  }
}
