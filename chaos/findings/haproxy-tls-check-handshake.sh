#!/bin/bash
# With check-ssl, HAProxy gives the TLS handshake of a health check only the time "inter", however long
# "timeout check" and "timeout connect" are. So a server that passes its checks without TLS fails them with TLS.
#
# Seen with HAProxy 2.6.12. A server that begins to work on each connection after 0.4 s stays up with
# "inter 100ms" and "timeout check 2s". With check-ssl it is marked down with "Layer6 timeout" after about
# 100 ms. Without TLS, the kernel alone completes all that must fit into "inter".
#
# For you: with short checks and "fall 1 on-marked-down shutdown-sessions", turning TLS on lets a stall of
# 100 ms end all sessions. matriarchctl haproxy avoids checks with TLS, or prints "fall 20 fastinter 1ms".
set -u
dir=$(mktemp -d) || exit 2
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$dir"' EXIT
cd "$dir" || exit 2
apt-get download -q haproxy=2.6.12-1+deb12u4 liblua5.3-0=5.3.6-2 libopentracing1=1.6.0-4 \
    libopentracing-c-wrapper0=1.1.3-3+b1 >&2 || exit 2
for package in ./*.deb; do dpkg -x "$package" haproxy || exit 2; done
haproxy=(env LD_LIBRARY_PATH="$dir/haproxy/usr/lib/x86_64-linux-gnu" haproxy/usr/sbin/haproxy)
"${haproxy[@]}" -v | head -1 || exit 2
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=server -keyout key -out certificate 2>/dev/null || exit 2

python3 - <<'END' &
import socketserver, ssl, threading, time
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("certificate", "key")
class Slow(socketserver.BaseRequestHandler):
    def handle(self):
        time.sleep(0.4)
        try:
            stream = self.request
            if self.server.server_address == "tls":
                stream = context.wrap_socket(stream, server_side=True)
            stream.recv(1000)
            stream.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
        except OSError:
            pass
for name in "plain", "tls":
    threading.Thread(target=socketserver.ThreadingUnixStreamServer(name, Slow).serve_forever).start()
END
for _ in {1..50}; do [ -S tls ] || sleep 0.1; done
cat >haproxy.cfg <<END
defaults
    mode tcp
    timeout connect 2s
    timeout client 1m
    timeout server 1m
    timeout check 2s
listen checks
    bind unix@$dir/front
    option httpchk GET /
    server plain unix@$dir/plain check inter 100ms fall 1
    server tls unix@$dir/tls check inter 100ms fall 1 check-ssl verify none
    server patient unix@$dir/tls check inter 1s fall 1 check-ssl verify none
END
timeout 4 "${haproxy[@]}" -db -f haproxy.cfg 2>log
down=$(grep -o 'Server checks/.* is DOWN.*ms' log)
echo "$down"
[[ $down == *"tls is DOWN, reason: Layer6 timeout"* && $down != *plain* && $down != *patient* ]]
