"""Runs the example task with its own agent and scripted models."""

import pytest
from inspect_ai import eval
from inspect_ai.model import ModelOutput, ModelUsage, get_model

COMMAND = "sort -n -o numbers.txt numbers.txt"


@pytest.mark.parametrize(("command", "accuracy"), [(COMMAND, 1), ("true", 0)])
def test_score_depends_on_the_agents_command(command, accuracy):
    outputs = [ModelOutput.for_tool_call("mockllm", "bash", {"command": command}), ModelOutput.from_content("mockllm", "done")]
    for output in outputs:
        output.usage = ModelUsage()  # or else the mock downloads a tokenizer
    model = get_model("mockllm/model", custom_outputs=outputs)
    [log] = eval("examples/inspect/shell_tasks.py", model=model, sample_id="sort", sandbox="e2b", max_sandboxes=1)
    assert log.status == "success", log.error
    assert log.results.scores[0].metrics["accuracy"].value == accuracy
