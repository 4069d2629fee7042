# Install the start command, under the path that E2B's documentation gives for derived templates.
set -e
mkdir -p /root/.jupyter /root/.config/matplotlib
cat >/root/.jupyter/start-up.sh <<'END'
#!/bin/sh
PATH=/usr/sbin:/usr/bin:/sbin:/bin
setsid /usr/local/bin/cloister-guest interpreter >/var/log/interpreter.log 2>&1 </dev/null &
until curl -sf -o /dev/null http://127.0.0.1:49999/health; do
	kill -0 $! || { cat /var/log/interpreter.log >&2; exit 1; }
	sleep 0.5
done
END
chmod 755 /root/.jupyter/start-up.sh
echo 'font.family: sans-serif, WenQuanYi Micro Hei' >/root/.config/matplotlib/matplotlibrc # for Chinese, Japanese and Korean labels
python3 -c 'import matplotlib.pyplot' # builds the font cache
