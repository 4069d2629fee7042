"""The Compose task of ../compose for Inspect."""

from pathlib import Path

from inspect_ai import Task, task
from inspect_ai.dataset import Sample
from inspect_ai.solver import generate, use_tools
from inspect_ai.tool import bash
from shell_tasks import command_succeeds  # also registers the solver oracle

TASK = Path(__file__).resolve().parents[1] / "compose"


@task
def compose_task() -> Task:
    sample = Sample(
        id="duplicates",
        input=(TASK / "instruction.md").read_text(),
        target="curl --fail --silent http://app:8000/ | grep -x 60",
        metadata={"solution": (TASK / "solution/solve.sh").read_text()},
    )
    return Task(
        dataset=[sample],
        solver=[use_tools(bash(timeout=60)), generate()],
        scorer=command_succeeds(),
        sandbox=("e2b", str(TASK / "environment/docker-compose.yaml")),
        message_limit=20,
    )
