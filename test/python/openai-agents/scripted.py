"""The model for the guide's example. It runs one command, and replies with the result."""

from agents.testing import ModelStep, ScriptedModel, assistant_message, function_call

model = ScriptedModel(
    [
        [function_call("exec_command", {"cmd": "python3 -c 'print(6*7)'"}, call_id="1")],
        ModelStep.respond(lambda call: [assistant_message(call.input[-1]["output"])]),
    ]
)
