"""An Inspect task in which an agent uses a shell, and a command checks the result."""

from inspect_ai import Task, task
from inspect_ai.dataset import Sample
from inspect_ai.scorer import CORRECT, INCORRECT, Score, Scorer, Target, accuracy, scorer
from inspect_ai.solver import Generate, Solver, TaskState, generate, solver, use_tools
from inspect_ai.tool import bash
from inspect_ai.util import sandbox

# A sample's target is a command that succeeds once the task is solved.
SAMPLES = [
    Sample(
        id="sort",
        input="Sort numbers.txt in place, in ascending numerical order.",
        files={"numbers.txt": "10\n9\n100\n"},
        target="printf '9\\n10\\n100\\n' | cmp - numbers.txt",
        metadata={"solution": "sort -n -o numbers.txt numbers.txt"},
    ),
    Sample(
        id="permissions",
        input="Make greet.sh executable.",
        files={"greet.sh": "#!/bin/sh\necho hello\n"},
        target="./greet.sh | grep -x hello",
        metadata={"solution": "chmod +x greet.sh"},
    ),
    Sample(
        id="commit",
        input="Create a git repository in the current directory, and commit notes.txt.",
        files={"notes.txt": "first draft\n"},
        target="git show HEAD:notes.txt | grep -x 'first draft'",
        metadata={
            "solution": "git init && git add notes.txt && git -c user.name=Ada -c user.email=ada@example.com commit -m Add"
        },
    ),
]


@solver
def oracle() -> Solver:
    """Runs the reference solution, so it needs no model."""

    async def solve(state: TaskState, generate: Generate) -> TaskState:
        await sandbox().exec(["bash", "-c", state.metadata["solution"]], timeout=60)
        return state

    return solve


@scorer(metrics=[accuracy()])
def command_succeeds() -> Scorer:
    async def score(state: TaskState, target: Target) -> Score:
        result = await sandbox().exec(["bash", "-c", target.text], timeout=60)
        return Score(value=CORRECT if result.success else INCORRECT, explanation=result.stdout + result.stderr)

    return score


@task
def shell_tasks() -> Task:
    return Task(
        dataset=SAMPLES,
        solver=[use_tools(bash(timeout=60)), generate()],
        scorer=command_succeeds(),
        sandbox=("e2b", "Dockerfile"),
        message_limit=20,
    )
