# 400: a java task completes, and an OOM-killed task is reported as such
nomadctl job run -detach /steps/jobs/java.nomad.hcl
run_until greedy failed
nomadctl alloc status "$(alloc_id greedy)" | tee /dev/stderr | grep "OOM Killed"
nomadctl alloc status -json "$(alloc_id greedy)" | grep -E '"oom_killed": "true"'
wait_for has_status java complete
java_logs() { nomadctl alloc logs "$(alloc_id java)"; nomadctl alloc logs -stderr "$(alloc_id java)"; }
java_logs | tee /dev/stderr | grep "Key and Certificate Management Tool"
