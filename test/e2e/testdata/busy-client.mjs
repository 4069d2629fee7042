// Calls the API from a saturated event loop until its input ends, and prints the number of calls by outcome. See test/e2e/drain_test.go.
import { setTimeout as sleep } from 'node:timers/promises'
import { Sandbox } from 'e2b'

const workers = 32
const outcomes = {}
let running = true
process.stdin.on('end', () => (running = false)).resume()

async function work(number) {
  while (running) {
    if (number % 2) await sleep(number) // the others call again as soon as they have a response
    for (const end = performance.now() + 0.5; performance.now() < end;);
    const outcome = await Sandbox.setTimeout('sandbox', 60_000).then(
      () => 'passed',
      error => `${error.message}: ${error.cause?.message}`,
    )
    outcomes[outcome] = (outcomes[outcome] ?? 0) + 1
  }
}

await Promise.all(Array.from({ length: workers }, (_, number) => work(number)))
console.log(JSON.stringify(outcomes))
