// The JavaScript and TypeScript driver; driver.go describes the protocol. The inspector's REPL mode allows top-level await and redeclaration.
const { spawnSync } = require('child_process')
const fs = require('fs')
const inspector = require('inspector')
const Module = require('module')
const net = require('net')
const path = require('path')
const util = require('util')
const vm = require('vm')
const acorn = require('internal/deps/acorn/acorn/dist/acorn')

const [dir, language] = process.argv.splice(2)
process.execArgv = []
const session = new inspector.Session()
session.connect()
for (const stream of [process.stdout, process.stderr]) stream._handle.setBlocking(true)

const send = (output) => fs.writeFileSync(4, JSON.stringify(output) + '\n')

// Cells resolve modules from their working directory, and then from the global packages.
const filename = path.resolve('cell.cjs')
const home = new Module(filename)
home.filename = filename
home.paths = [...Module._nodeModulePaths(process.cwd()), '/usr/local/lib/node_modules', '/usr/lib/node_modules']
home._compile('globalThis.require = require; exports.load = (name, options) => import(name, options)', filename)

globalThis.__import = async (name, options) => {
  try {
    return await home.exports.load(name, name.endsWith('.json') ? { with: { type: 'json' } } : options)
  } catch (error) {
    if (error.code !== 'ERR_MODULE_NOT_FOUND') throw error
    return home.exports.load(globalThis.require.resolve(name), options)
  }
}

// A CommonJS module may have exports that Node.js does not detect. TypeScript also imports types, which have no value.
globalThis.__export = (namespace, name, source) => {
  const owner = [namespace, Object(namespace.default)].find((candidate) => name in candidate)
  if (!owner && language !== 'typescript') throw new SyntaxError(`the module ${source} has no export named ${name}`)
  return owner?.[name]
}

const sourceMaps = [] // of the TypeScript cells, whose functions appear in later tracebacks too

function stripTypes(code) {
  const config = { compilerOptions: { preserveValueImports: true } } // a later cell may use the import
  const args = ['--loader=ts', '--sourcemap=inline', '--sources-content=false', '--log-level=error', `--tsconfig-raw=${JSON.stringify(config)}`]
  const { error, status, stdout, stderr } = spawnSync('esbuild', args, { input: code, encoding: 'utf8', maxBuffer: Infinity })
  if (error) throw new Error(`TypeScript needs esbuild: add \`apt-get install esbuild\` to the template (${error.code})`)
  if (status !== 0) throw new SyntaxError(stderr)
  const [, script, map] = stdout.match(/^(.*)\/\/# sourceMappingURL=\S*base64,(\S*)/s) ?? []
  if (!map) return stdout
  return `${script}//# sourceURL=cell-${sourceMaps.push(new Module.SourceMap(JSON.parse(Buffer.from(map, 'base64'))))}.ts`
}

function restorePositions(stack) {
  return stack.replace(/\bcell-(\d+)\.ts:(\d+):(\d+)/g, (position, cell, line, column) => {
    const { originalLine, originalColumn } = sourceMaps[cell - 1]?.findEntry(line - 1, column - 1) ?? {}
    return originalLine === undefined ? position : `cell-${cell}.ts:${originalLine + 1}:${originalColumn + 1}`
  })
}

function importStatement({ source, specifiers }) {
  const load = `await __import(${source.raw})`
  const member = (imported) => `__export(${load}, ${JSON.stringify(imported?.name ?? imported?.value ?? 'default')}, ${source.raw})`
  const bind = ({ type, local, imported }) => `const ${local.name} = ${type === 'ImportNamespaceSpecifier' ? load : member(imported)};`
  return specifiers.map(bind).join('') || `void ${load};`
}

// toScript rewrites module syntax, which the inspector does not evaluate.
function toScript(code) {
  if (!/\b(import|export)\b/.test(code)) return code
  const edits = []
  const visit = (node) => {
    if (node.type === 'ImportDeclaration') edits.push([node.start, node.end, importStatement(node)])
    if (node.type === 'ImportExpression') edits.push([node.start, node.start, '__'])
    if (node.type?.startsWith('Export') && node.type.endsWith('Declaration')) edits.push([node.start, node.declaration?.start ?? node.end, ';'])
    for (const child of Object.values(node)) if (child && typeof child === 'object') visit(child)
  }
  visit(acorn.parse(code, { ecmaVersion: 'latest', allowImportExportEverywhere: true, allowAwaitOutsideFunction: true }))
  const lineBreaks = (start, end) => code.slice(start, end).replace(/[^\n]/g, '') // so that tracebacks have the cell's line numbers
  const apply = (text, [start, end, replacement]) => text.slice(0, start) + replacement + lineBreaks(start, end) + text.slice(end)
  return edits.sort((a, b) => b[0] - a[0]).reduce(apply, code)
}

// dereference returns the value that an inspector handle refers to.
function dereference({ objectId, value, unserializableValue }) {
  if (!objectId) return unserializableValue ? vm.runInThisContext(unserializableValue) : value
  session.post('Runtime.callFunctionOn', { objectId, functionDeclaration: 'function () { "use strict"; globalThis.__value = this }' })
  const found = globalThis.__value
  delete globalThis.__value
  return found
}

let interrupt = () => {}

function evaluate(expression) {
  return new Promise((resolve, reject) => {
    interrupt = () => reject(new Error('the cell was interrupted'))
    const finish = (error, reply) => {
      if (error) reject(error)
      else if (reply.exceptionDetails) reject(dereference(reply.exceptionDetails.exception))
      else Promise.resolve(dereference(reply.result)).then(resolve, reject)
    }
    globalThis.__run = () =>
      session.post('Runtime.evaluate', { expression, replMode: true, awaitPromise: true, objectGroup: 'cell' }, (...args) => setImmediate(finish, ...args))
    vm.runInThisContext('__run()', { breakOnSigint: true })
  })
}

function represent(value) {
  const data = { 'text/plain': typeof value === 'string' ? `'${value}'` : util.inspect(value, { depth: 6, maxArrayLength: null, maxStringLength: null }) }
  if (Array.isArray(value) || value?.constructor === Object) {
    try {
      data['application/json'] = JSON.parse(JSON.stringify(value))
    } catch {
      // It is circular or contains a BigInt.
    }
  }
  return data
}

// reseed replaces Math.random in a fork, because V8's generator cannot be seeded again.
function reseed() {
  const words = new Uint32Array(8192)
  let left = 0
  Math.random = () => {
    if (left === 0) {
      const source = fs.openSync('/dev/urandom')
      left = fs.readSync(source, words) / 4
      fs.closeSync(source)
    }
    return ((words[--left] >>> 11) * 2 ** 32 + words[--left]) / 2 ** 53
  }
}

function applyEnv() {
  for (const entry of fs.readFileSync(`${dir}/env`, 'utf8').split('\0').slice(0, -1)) {
    const at = entry.indexOf('=')
    if (at < 0) delete process.env[entry]
    else process.env[entry.slice(0, at)] = entry.slice(at + 1)
    if (entry.startsWith('E2B_SANDBOX_ID=')) reseed()
  }
}

async function runCell() {
  try {
    applyEnv()
    const code = fs.readFileSync(`${dir}/cell`, 'utf8')
    const value = await evaluate(toScript(language === 'typescript' ? stripTypes(code) : code))
    if (value !== undefined) send({ type: 'execute_result', data: represent(value) })
  } catch (thrown) {
    const error = thrown instanceof Error ? thrown : { name: 'Error', message: util.format(thrown), stack: '' }
    const traceback = restorePositions(String(error.stack)).split('\n').filter((line) => !/node:|evalmachine|drivers\/node\.cjs/.test(line))
    send({ type: 'error', ename: String(error.name), evalue: String(error.message), traceback })
  }
  session.post('Runtime.releaseObjectGroup', { objectGroup: 'cell' })
  send({ type: 'finished' })
}

process.on('SIGINT', () => interrupt())
process.on('uncaughtException', (error) => console.error(error))
new net.Socket({ fd: 3, writable: false }).on('data', runCell).on('end', () => process.exit())
send({ type: 'finished' })
