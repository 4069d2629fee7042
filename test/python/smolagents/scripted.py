"""The model for the guide's example. Its second step uses a variable of the first, and fails outside a sandbox."""

from smolagents import ChatMessage, Model


class Scripted(Model):
    steps = iter(["import os\nanswer = 6 * 7", "assert os.environ['E2B_SANDBOX_ID']\nfinal_answer(answer)"])

    def generate(self, messages, **options):
        return ChatMessage(role="assistant", content=f"<code>{next(self.steps)}</code>")


model = Scripted()
