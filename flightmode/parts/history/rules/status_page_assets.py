"""The style and the script of the status page."""

from typing import Final

STYLE: Final = """
:root{color-scheme:light dark;--back:#f5f6f8;--card:#fff;--ink:#17202b;--soft:#586474;
--line:#e1e5ea;--up:#1f9d61;--minor:#e39b12;--major:#d63b3b;--none:#c9cfd7;--plan:#3577d4}
@media(prefers-color-scheme:dark){:root{--back:#0f1319;--card:#181e27;--ink:#e8ecf1;--soft:#9aa6b5;
--line:#29313d;--up:#35b878;--minor:#f0b13a;--major:#f06464;--none:#3c4654;--plan:#62a0f5}}
*{box-sizing:border-box;margin:0;padding:0}
body{background:var(--back);color:var(--ink);font:16px/1.5 system-ui,sans-serif}
main{max-width:47rem;margin:auto;padding:clamp(1.5rem,6vw,4rem) 1rem;display:grid;gap:1rem}
h1{font-size:1.6rem;letter-spacing:-.02em;margin-bottom:.4rem;overflow-wrap:anywhere}
h2{font-size:1rem}p,footer,ul{color:var(--soft);font-size:.875rem}b{color:var(--ink)}
ol,ul{list-style:none}footer{text-align:center;font-size:.8rem}
section{background:var(--card);border:1px solid var(--line);border-radius:14px;padding:1.1rem}
header,#axis{display:flex;flex-wrap:wrap;justify-content:space-between;align-items:baseline}
#now{--tone:var(--soft);position:relative;padding:1.3rem 1.1rem 1.3rem 3.4rem;
background:color-mix(in srgb,var(--tone) 11%,var(--card));border-color:var(--tone)}
#now h2{font-size:1.2rem}#late{color:var(--ink)}
#now:before{content:"";position:absolute;left:1.3rem;top:1.75rem;width:.9rem;height:.9rem;
border-radius:50%;background:var(--tone);outline:5px solid color-mix(in srgb,var(--tone) 25%,#0000)}
#now.served{--tone:var(--up)}#now.hurt,#now.outdated{--tone:var(--minor)}
#now.stopped{--tone:var(--major)}#now.maintenance{--tone:var(--plan)}
#days{display:grid;grid-template-columns:repeat(90,1fr);gap:2px;margin:.9rem 0 .4rem}
#days li{height:2.4rem;border-radius:2px}#days li:hover{opacity:.6}
@media(max-width:600px){#days{grid-template-columns:repeat(30,1fr);gap:5px 3px}
#days li{height:1.6rem}}
.up{background:var(--up)}.minor{background:var(--minor)}.major{background:var(--major)}
.partly{background:linear-gradient(var(--none) 50%,var(--up) 50%)}
#days .unknown,i.unknown{background:var(--none)}
#day{margin-top:.6rem;color:var(--ink)}
#legend{display:flex;flex-wrap:wrap;gap:.2rem 1rem;margin-top:.7rem;font-size:.8rem}
i{display:inline-block;flex:none;width:.65rem;height:.65rem;border-radius:2px;margin-right:.45rem}
#troubles li{display:flex;align-items:baseline;padding-top:.6rem}
#troubles li+li{margin-top:.6rem;border-top:1px solid var(--line)}
#troubles b{flex:none;width:4.2rem}
"""

SCRIPT: Final = """
const at = (id) => document.getElementById(id), now = at("now"), said = at("said").textContent;
const updated = now.dataset.updated * 1000;
let ahead = 0;
function judge() {
  const late = Date.now() + ahead - updated > now.dataset.lasts * 1000;
  now.className = late ? "outdated" : now.dataset.verdict;
  at("said").textContent = late ? "This page is out of date" : said;
  at("late").hidden = !late;
  at("then").hidden = true;
}
// The server's clock counts, because the visitor's may be wrong.  A cache adds `Age`.
async function ask() {
  const reply = await fetch(location.href, {method: "HEAD", cache: "no-store"}).catch(() => null);
  if (!reply?.ok) return false;
  const theirs = Date.parse(reply.headers.get("Date")) + 1000 * reply.headers.get("Age");
  if (theirs) ahead = theirs - Date.now();
  judge();
  return true;
}
document.querySelector("time").textContent =
  new Date(updated).toLocaleString("en", {dateStyle: "medium", timeStyle: "short"});
at("day").hidden = false;
at("days").onpointerover = ({target}) => target.title && (at("day").textContent = target.title);
judge();
ask();
setInterval(async () => { judge(); if (await ask()) location.reload(); }, 60000);
"""
