# 400: the journal has the tasks' output, searchable by job and task name
has_output() { journalctl --no-pager -o cat NOMAD_JOB_ID=web NOMAD_TASK=t | grep -x "web is up"; }
wait_for has_output
