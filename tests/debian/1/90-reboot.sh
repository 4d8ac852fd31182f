# 400: the state that must survive the reboot is recorded
alloc_id web >/var/web-alloc-id
rm -f /var/shutdown.log
