"""The setup that `test_probe_lines.py` shares with other tests."""

FORMATS = {
    "gunicorn": '{ip} - - [02/Jan/2027:19:15:59 +0000] "{method} {target} HTTP/1.1" {status} 2 "-" "{agent}"',
    "uvicorn": 'INFO:     {ip}:51610 - "{method} {target} HTTP/1.1" {status} OK',
    "daphne": '{ip}:60330 - - [02/Jan/2027:19:16:51] "{method} {target}" {status} 2',
    "django": '[02/Jan/2027 19:17:07] "{method} {target} HTTP/1.1" {status} 2',
    "channels": "HTTP {method} {target} {status} [0.01, {ip}:60330]",
    "heroku": 'gunicorn method={method} path="{path}" status={status} duration=1ms fwd="-" user_agent="{agent}"',
}
ORDINARY, MARKED = 'check_path = "/"', "/?&"


def format_line(server: str, target: str = MARKED, **changed: object) -> str:
    usual = {"ip": "127.0.0.1", "method": "GET", "status": 200, "agent": "Flightmode-probe"}
    return FORMATS[server].format(target=target, path=target.partition("?")[0], **usual | changed)
