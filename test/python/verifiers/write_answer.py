"""A taskset whose reward depends on a file in the sandbox."""

import verifiers.v1 as vf

__all__ = ["WriteAnswerTaskset"]


class WriteAnswerTask(vf.Task[vf.TaskData]):
    @vf.reward
    async def written(self, trace: vf.Trace, runtime: vf.Runtime) -> float:
        return float(await runtime.read("answer.txt") == b"42\n")


class WriteAnswerTaskset(vf.Taskset[WriteAnswerTask, vf.TasksetConfig]):
    def load(self) -> list[WriteAnswerTask]:
        return [WriteAnswerTask(vf.TaskData(idx=i, prompt="Write 6*7 to answer.txt"), self.config.task) for i in range(2)]
