# Three members and HAProxy on one machine. The primary is at localhost:5000, the replicas are at localhost:5001.
#   docker compose up -d
#   docker compose exec n1 matriarchctl top
#   docker compose exec n1 cat /run/secrets/matriarch/superuser
name: matriarch

x-member: &member
  image: &image ${MATRIARCH_IMAGE:-localhost/matriarch:0.1.0}
  environment:
    MATRIARCH_MEMBERS: n1=n1,n2=n2,n3=n3
    # The three members share this machine. Without it, the settings fit the limit of the container, or the whole host.
    MATRIARCH_MEMORY: 512MB
  depends_on:
    passwords: {condition: service_completed_successfully}
  restart: unless-stopped
  stop_grace_period: 5m
  shm_size: 256m
  security_opt: ["no-new-privileges:true"]
  cap_drop: [ALL]

services:
  n1:
    <<: *member
    hostname: n1
    volumes: ["n1:/var/lib/postgresql", "passwords:/run/secrets/matriarch:ro"]
  n2:
    <<: *member
    hostname: n2
    volumes: ["n2:/var/lib/postgresql", "passwords:/run/secrets/matriarch:ro"]
  n3:
    <<: *member
    hostname: n3
    volumes: ["n3:/var/lib/postgresql", "passwords:/run/secrets/matriarch:ro"]

  # Creates random passwords at the first start.
  passwords:
    image: *image
    volumes: ["passwords:/run/secrets/matriarch"]
    command:
      - sh
      - -ec
      - |
        umask 077; cd /run/secrets/matriarch
        for name in superuser replication restapi raft; do [ -s $$name ] || openssl rand -hex 24 >$$name; done

  haproxy:
    image: *image
    restart: unless-stopped
    ports: ["127.0.0.1:5000:5000", "127.0.0.1:5001:5001"]
    command:
      - sh
      - -ec
      - |
        cat >/tmp/haproxy.cfg <<END
        global
            maxconn 400
        resolvers containers
            parse-resolv-conf
        defaults
            mode tcp
            retries 0
            timeout connect 2s
            timeout client 1h
            timeout server 1h
            timeout check 2s
            default-server check port 8008 inter 100ms fall 1 rise 1 on-marked-down shutdown-sessions
            default-server resolvers containers resolve-prefer ipv4 init-addr none
        listen write
            bind :5000
            option httpchk GET /primary
            server n1 n1:5432
            server n2 n2:5432
            server n3 n3:5432
        listen read
            bind :5001
            balance roundrobin
            option httpchk GET /replica?lag=16MB
            server n1 n1:5432
            server n2 n2:5432
            server n3 n3:5432
        END
        exec haproxy -W -f /tmp/haproxy.cfg

volumes: {n1: {}, n2: {}, n3: {}, passwords: {}}
