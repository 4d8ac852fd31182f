# 400: the agent starts, and its node's drivers are healthy
cp /steps/site.hcl /etc/nomad.d/
nomadd config validate /etc/nomad.d
systemctl enable --now nomadd
ready() { nomadctl node status -t '{{range .}}{{.Status}}{{end}}' | grep -x ready; }
wait_for ready
assert_eq "$(nomadctl node status -self -verbose | tee /dev/stderr | grep -cE "^(docker|exec|java|raw_exec) +true +true")" 4
