// Models that run one command, and then reply with the result.

import { assistantMessage, functionCall, modelResponder, ScriptedModel } from '@openai/agents/testing'

export const mastraModel = command => ({
  specificationVersion: 'v2',
  provider: 'test',
  modelId: 'scripted',
  supportedUrls: {},
  doGenerate({ prompt }) {
    const result = prompt.find(message => message.role === 'tool')
    const call = {
      type: 'tool-call',
      toolCallId: 'call',
      toolName: 'mastra_workspace_execute_command',
      input: JSON.stringify({ command }),
    }
    return Promise.resolve({
      content: [result ? { type: 'text', text: JSON.stringify(result.content[0].output) } : call],
      finishReason: result ? 'stop' : 'tool-calls',
      usage: {},
      warnings: [],
    })
  },
})

// The guide's examples use these.
const multiply = "python3 -c 'print(6*7)'"
export const mastra = mastraModel(multiply)
export const openai = new ScriptedModel([
  [functionCall('exec_command', { cmd: multiply }, { callId: 'call' })],
  modelResponder(call => [assistantMessage(call.request.input.at(-1).output.text)]),
])
export const computesdk = undefined
