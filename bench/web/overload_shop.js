// The site of overload_shop.py in Node: `node overload_shop.js HOST PORT`.  Its pages need a place in a pool.
"use strict";

const http = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");

const BODY = "ok\n";
const CHUNK_S = 0.25;
const neverNotified = new Int32Array(new SharedArrayBuffer(4));
const poolWaiters = [];
let freePlaces = Number(process.env.SHOP_POOL);
const database = process.env.PGDATABASE && connect();

function connect() {
  const pool = new (require("pg").Pool)({ max: freePlaces });
  pool.on("error", console.error);
  return pool;
}

async function withPlaceInPool(action) {
  if (freePlaces > 0) freePlaces -= 1;
  else await new Promise((resolve) => poolWaiters.push(resolve));
  try {
    await action();
  } finally {
    if (poolWaiters.length > 0) poolWaiters.shift()();
    else freePlaces += 1;
  }
}

function burn(seconds) {
  const began = process.cpuUsage();
  let used = { user: 0, system: 0 };
  while (used.user + used.system < seconds * 1e6) used = process.cpuUsage(began);
}

async function doWork(work, response) {
  await sleep(Math.max(0, work.stall_ends_wall_s * 1000 - Date.now()) + work.wait_s * 1000);
  if (work.query_s) await database.query("SELECT count(*), pg_sleep($1) FROM products", [work.query_s]);
  if (work.query_s === 0) await database.query("SELECT name FROM products WHERE id = 1");
  // This blocks the event loop as a computation does, but needs no processor.
  Atomics.wait(neverNotified, 0, 0, work.compute_s * 1000);
  burn(work.burn_s);
  for (let chunks = Math.round(work.stream_s / CHUNK_S); chunks > 0; chunks -= 1) {
    response.write(BODY);
    await sleep(CHUNK_S * 1000);
  }
}

async function answer(request, response) {
  const work = JSON.parse(request.headers["x-work"] ?? "null");
  try {
    if (work?.idle_s) await sleep(work.idle_s * 1000);
    else if (work) await withPlaceInPool(() => doWork(work, response));
  } catch (error) {
    console.error(error);
    response.statusCode = 500;
  }
  response.end(BODY);
}

const server = http.createServer(answer).listen(Number(process.argv[3]), process.argv[2]);
process.on("SIGTERM", () => server.close(() => process.exit()));
