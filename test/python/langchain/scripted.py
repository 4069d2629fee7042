"""The model for the guide's example. It runs one command, and replies with the first line of the result."""

from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult


class Scripted(BaseChatModel):
    _llm_type = property(lambda self: "scripted")

    def bind_tools(self, tools, **options):
        return self

    def _generate(self, messages, stop=None, run_manager=None, **options):
        if messages[-1].type == "tool":
            reply = AIMessage(messages[-1].text.splitlines()[0])
        else:
            reply = AIMessage("", tool_calls=[{"id": "1", "name": "execute", "args": {"command": "python3 -c 'print(6*7)'"}}])
        return ChatResult(generations=[ChatGeneration(message=reply)])


model = Scripted()
