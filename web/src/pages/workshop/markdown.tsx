import { isValidElement, type ReactNode } from 'react'
import ReactMarkdown from 'react-markdown'
import gfm from 'remark-gfm'
import { Copy } from '../../parts/copy'
import { t } from '../../text'

/** Renders GitHub Flavored Markdown, including tables and autolinks. HTML is shown as text. */
export default function Markdown({ text }: { text: string }) {
  return (
    <ReactMarkdown remarkPlugins={[gfm]} components={{ a: Elsewhere, pre: CodeBlock }}>
      {text}
    </ReactMarkdown>
  )
}

/** Opens a link in a new tab, so that the environment stays open. A link without a URL becomes plain text. */
function Elsewhere({ href, children }: { href?: string; children?: ReactNode }) {
  if (!href) return <span>{children}</span>
  return (
    <a href={href} target="_blank" rel="noreferrer">
      {children}
    </a>
  )
}

/** A code block with a copy button. The copy has no final newline, which would run it when pasted. */
function CodeBlock({ children }: { children?: ReactNode }) {
  const text = isValidElement<{ children?: string }>(children) ? (children.props.children ?? '') : ''
  return (
    <div className="code-block">
      <pre>{children}</pre>
      <Copy text={text.trimEnd()} what={t.workshop.code} />
    </div>
  )
}
